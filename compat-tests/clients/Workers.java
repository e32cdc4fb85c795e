// Reads partition 0 of the topic `jobs` in the share group `workers` and in the streams group
// `tally`, and leaves both groups: `Workers BOOTSTRAP STATE_FOLDER VERDICTS`.
//
// VERDICTS has one letter for each offset of the topic: a accepts, r releases and x rejects. The
// value of a record is its offset. The program prints `share OFFSET DELIVERY_COUNT` and
// `streams OFFSET` for the records that it gets, and ends after the last offset.

import java.time.Duration;
import java.util.List;
import java.util.Properties;
import java.util.TreeMap;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;

public final class Workers {
    private Workers() { }

    private static KafkaStreams tally(String bootstrap, String folder, long last, Runnable done) {
        Properties settings = new Properties();
        settings.put("application.id", "tally");
        settings.put("bootstrap.servers", bootstrap);
        settings.put("state.dir", folder);
        settings.put("group.protocol", "streams");
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream("jobs", Consumed.with(Serdes.String(), Serdes.String()))
            .foreach((key, value) -> {
                System.out.println("streams " + value);
                if (Long.parseLong(value) == last) {
                    done.run();
                }
            });
        return new KafkaStreams(builder.build(), settings);
    }

    private static AcknowledgeType verdict(char letter) {
        return switch (letter) {
            case 'a' -> AcknowledgeType.ACCEPT;
            case 'r' -> AcknowledgeType.RELEASE;
            default -> AcknowledgeType.REJECT;
        };
    }

    private static void work(String bootstrap, String verdicts) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", bootstrap);
        settings.put("group.id", "workers");
        settings.put("share.acknowledgement.mode", "explicit");
        StringDeserializer text = new StringDeserializer();
        TreeMap<Long, Short> counts = new TreeMap<>();
        try (var consumer = new KafkaShareConsumer<>(settings, text, text)) {
            consumer.subscribe(List.of("jobs"));
            while (!counts.containsKey(verdicts.length() - 1L)) {
                for (ConsumerRecord<String, String> one : consumer.poll(Duration.ofMillis(200))) {
                    counts.putIfAbsent(one.offset(), one.deliveryCount().orElseThrow());
                    consumer.acknowledge(one, verdict(verdicts.charAt((int) one.offset())));
                }
                consumer.commitSync().values().forEach(failure -> failure.ifPresent(error -> {
                    throw error;
                }));
            }
        }
        counts.forEach((offset, count) -> System.out.println("share " + offset + " " + count));
    }

    public static void main(String[] arguments) throws InterruptedException {
        String verdicts = arguments[2];
        CountDownLatch done = new CountDownLatch(1);
        var streams = tally(arguments[0], arguments[1], verdicts.length() - 1, done::countDown);
        streams.start();
        try {
            work(arguments[0], verdicts);
            done.await();
        } finally {
            streams.close(CloseOptions.groupMembershipOperation(
                CloseOptions.GroupMembershipOperation.LEAVE_GROUP));
        }
    }
}
