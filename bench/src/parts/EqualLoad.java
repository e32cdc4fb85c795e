// Java's producer and consumer for the equal load: EqualLoad BOOTSTRAP TOPIC GROUP RATE
//
// Each line of input, "RECORDS PARTITIONS", starts one load as clients.rs describes it. The answer
// is one line with each record's latency in milliseconds. Any failure ends the process.

import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

public class EqualLoad {
    static final long LATE_MAX_NS = 120_000_000_000L;

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        String topic = args[1];
        double intervalNs = 1e9 / Double.parseDouble(args[3]);
        var bytes = new ByteArraySerializer();
        var producer = new KafkaProducer<>(Map.of("bootstrap.servers", args[0]), bytes, bytes);
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "group.id", args[2],
            "auto.offset.reset", "earliest");
        var raw = new ByteArrayDeserializer();
        var consumer = new KafkaConsumer<>(settings, raw, raw);
        consumer.subscribe(List.of(topic));
        byte[] value = new byte[1000];
        new Random(1).nextBytes(value);
        for (var input = new Scanner(System.in); input.hasNextInt(); ) {
            int records = input.nextInt(), partitions = input.nextInt();
            double[] lateMs = new double[records];
            long began = System.nanoTime();
            new Thread(() -> {
                for (int number = 0; number < records; number++) {
                    long due = began + (long) (number * intervalNs);
                    while (System.nanoTime() < due) LockSupport.parkNanos(due - System.nanoTime());
                    byte[] own = ByteBuffer.wrap(value.clone()).putInt(number).array();
                    producer.send(new ProducerRecord<>(topic, number % partitions, null, own),
                        (stored, error) -> { if (error != null) fail(error); });
                }
            }).start();
            for (int received = 0; received < records; ) {
                if (System.nanoTime() - began > records * intervalNs + LATE_MAX_NS)
                    fail("only " + received + " of " + records + " records were received");
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    int number = ByteBuffer.wrap(record.value()).getInt();
                    if (lateMs[number] != 0) fail("record " + number + " was received twice");
                    lateMs[number] = (System.nanoTime() - began - number * intervalNs) / 1e6;
                    received++;
                }
            }
            System.out.println(Arrays.toString(lateMs));
        }
        System.exit(0);
    }

    static void fail(Object why) {
        System.err.println(why);
        Runtime.getRuntime().halt(1);
    }
}
