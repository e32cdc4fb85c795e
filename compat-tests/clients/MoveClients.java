// The Java clients of the drill that moves from Kafka: `MoveClients KEY=VALUE ...`.
//
// recipes/move_clients.py has the same clients for librdkafka, and describes input and output.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.common.errors.RecordTooLargeException;
import org.apache.kafka.common.errors.TopicAuthorizationException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public final class MoveClients {
    private static final int PAUSE_MS = 100;
    private static final List<String> READ = List.of("words", "payments");
    private static final Map<String, Object> SETTINGS = new HashMap<>();
    // The number of each producer's next record or transaction, which outlasts its restarts.
    private static final Map<String, Integer> NUMBERS = new ConcurrentHashMap<>();
    private static final Set<String> STOPPING = ConcurrentHashMap.newKeySet();

    private final String name;
    private final Map<String, Object> settings = new HashMap<>(SETTINGS);

    private MoveClients(String name) {
        this.name = name;
    }

    private void say(Object... words) {
        String line = Arrays.stream(words).map(String::valueOf).collect(Collectors.joining(" "));
        System.out.println(name + " " + line.replace('\n', ' '));
    }

    private Producer<String, String> producer() {
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    // Returns false if the record was refused.
    private boolean send(Producer<String, String> producer, String topic, String key, String value)
            throws Exception {
        try {
            RecordMetadata at = producer.send(new ProducerRecord<>(topic, key, value)).get();
            say("acked", topic, at.partition(), at.offset(), key, value == null ? "-" : value);
            return true;
        } catch (ExecutionException failure) {
            if (failure.getCause() instanceof TopicAuthorizationException
                    || failure.getCause() instanceof RecordTooLargeException
                    || failure.getCause() instanceof PolicyViolationException) {
                say("refused");
                return false;
            }
            throw failure;
        }
    }

    private void produce() throws Exception {
        try (Producer<String, String> producer = producer()) {
            while (!STOPPING.contains(name)) {
                int number = NUMBERS.getOrDefault(name, 0);
                String balance = number % 11 == 0 ? null : String.valueOf(number);
                boolean isSent = number % 2 == 1
                    ? send(producer, "words", name + "-" + number, "word" + number % 7)
                    : send(producer, "balances", name + "-" + number % 5, balance);
                NUMBERS.put(name, isSent ? number + 1 : number);
                Thread.sleep(PAUSE_MS);
            }
        }
    }

    private void transact() throws Exception {
        settings.put("transactional.id", name);
        try (Producer<String, String> producer = producer()) {
            producer.initTransactions();
            while (!STOPPING.contains(name)) {
                int number = NUMBERS.merge(name, 1, Integer::sum);
                String payment = name + "-" + number;
                producer.beginTransaction();
                if (send(producer, "payments", payment + "-from", payment)
                        && send(producer, "payments", payment + "-to", payment)
                        && number % 3 != 0) {
                    say("committing", payment);
                    producer.commitTransaction();
                    say("committed", payment);
                } else {
                    producer.abortTransaction();
                    say("aborted", payment);
                }
                Thread.sleep(4 * PAUSE_MS);
            }
        }
    }

    private void consume(String kind) {
        String protocol = kind.equals("assigned") ? "classic" : kind;
        settings.putAll(Map.of("group.id", name, "group.protocol", protocol));
        settings.putAll(Map.of("enable.auto.commit", false, "auto.offset.reset", "earliest"));
        settings.put("isolation.level", "read_committed");
        if (protocol.equals("classic")) {
            settings.put("session.timeout.ms", 30_000);
        }
        StringDeserializer text = new StringDeserializer();
        try (Consumer<String, String> consumer = new KafkaConsumer<>(settings, text, text)) {
            if (kind.equals("assigned")) {
                consumer.assign(READ.stream()
                    .flatMap(topic -> consumer.partitionsFor(topic).stream())
                    .map(one -> new TopicPartition(one.topic(), one.partition()))
                    .toList());
            } else {
                consumer.subscribe(READ);
            }
            while (!STOPPING.contains(name)) {
                var records = consumer.poll(Duration.ofMillis(500));
                for (ConsumerRecord<String, String> one : records) {
                    say("read", one.topic(), one.partition(), one.offset(), one.key());
                }
                if (!records.isEmpty()) {
                    commit(consumer, records.nextOffsets());
                }
            }
        }
    }

    private void commit(Consumer<?, ?> consumer, Map<TopicPartition, OffsetAndMetadata> offsets) {
        try {
            consumer.commitSync(offsets);
            offsets.forEach((at, next) -> say("stored", at.topic(), at.partition(), next.offset()));
        } catch (KafkaException error) {
            System.err.println(name + " could not commit: " + error);
        }
    }

    private void run() {
        String kind = name.split("-")[1];
        try {
            switch (kind) {
                case "producer" -> produce();
                case "transactions" -> transact();
                default -> consume(kind);
            }
            say("stopped");
        } catch (Exception error) {
            say("failed", error, error.getCause());
        }
    }

    public static void main(String[] arguments) throws Exception {
        for (String argument : arguments) {
            String[] setting = argument.split("=", 2);
            SETTINGS.put(setting[0], setting[1]);
        }
        BufferedReader orders = new BufferedReader(new InputStreamReader(System.in));
        for (String line = orders.readLine(); line != null; line = orders.readLine()) {
            String[] order = line.split(" ");
            if (order[0].equals("start")) {
                STOPPING.remove(order[1]);
                new Thread(new MoveClients(order[1])::run).start();
            } else {
                STOPPING.add(order[1]);
            }
        }
        System.exit(0);
    }
}
