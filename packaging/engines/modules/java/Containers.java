// Starts the image in the argument with each of Java's Testcontainers classes for Kafka. A record
// of a transaction must then reach a consumer group.

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

public class Containers {
    static void roundTrip(String name, String bootstrap) {
        Map<String, Object> writing = Map.of("bootstrap.servers", bootstrap, "transactional.id", "t");
        try (var producer = new KafkaProducer<>(writing, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("orders", "tea"));
            producer.commitTransaction();
        }
        Map<String, Object> reading = Map.of("bootstrap.servers", bootstrap, "group.id", "readers",
                "auto.offset.reset", "earliest", "isolation.level", "read_committed");
        try (var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("orders"));
            var records = consumer.poll(Duration.ofSeconds(60));
            if (records.count() != 1 || !records.iterator().next().value().equals("tea")) {
                throw new AssertionError(name + ": the consumer did not get exactly the record that was sent");
            }
        }
    }

    @SuppressWarnings("deprecation")
    public static void main(String[] arguments) {
        var image = DockerImageName.parse(arguments[0]);
        var confluent = image.asCompatibleSubstituteFor("confluentinc/cp-kafka");
        try (var kafka = new KafkaContainer(image.asCompatibleSubstituteFor("apache/kafka"))) {
            kafka.start();
            roundTrip("KafkaContainer", kafka.getBootstrapServers());
        }
        try (var kafka = new ConfluentKafkaContainer(confluent)) {
            kafka.start();
            roundTrip("ConfluentKafkaContainer", kafka.getBootstrapServers());
        }
        try (var kafka = new org.testcontainers.containers.KafkaContainer(confluent)) {
            kafka.start();
            roundTrip("the deprecated class", kafka.getBootstrapServers());
        }
        try (var kafka = new org.testcontainers.containers.KafkaContainer(confluent).withKraft()) {
            kafka.start();
            roundTrip("the deprecated class with KRaft", kafka.getBootstrapServers());
        }
    }
}
