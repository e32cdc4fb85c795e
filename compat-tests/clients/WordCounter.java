// Counts words with Kafka Streams, exactly once:
// `WordCounter BOOTSTRAP STATE_FOLDER [KEY=VALUE ...]`.
//
// Reads the topic `words` and writes every new count to the topic `counts`. The store is in memory:
// after a kill it is built again from its changelog topic. With `faulty=true` it counts every
// word twice.

import java.util.Collections;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serde;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.state.Stores;

public final class WordCounter {
    private WordCounter() { }

    private static Properties settings(String bootstrap, String stateFolder) {
        Properties settings = new Properties();
        settings.put("application.id", "word-counter");
        settings.put("bootstrap.servers", bootstrap);
        settings.put("state.dir", stateFolder);
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("commit.interval.ms", "100");
        // Without a cache every record gives a count of its own.
        settings.put("statestore.cache.max.bytes", "0");
        // What a killed process has left open is soon out of the way of the next one.
        settings.put("consumer.session.timeout.ms", "6000");
        settings.put("consumer.heartbeat.interval.ms", "1000");
        settings.put("producer.transaction.timeout.ms", "6000");
        return settings;
    }

    public static void main(String[] arguments) {
        Serde<String> strings = Serdes.String();
        Serde<Long> longs = Serdes.Long();
        int times = List.of(arguments).contains("faulty=true") ? 2 : 1;
        StreamsBuilder builder = new StreamsBuilder();
        // Counting by value sends every word through a repartition topic first.
        builder.stream("words", Consumed.with(strings, strings))
            .flatMapValues(word -> Collections.nCopies(times, word))
            .groupBy((key, word) -> word, Grouped.with(strings, strings))
            .count(Materialized.<String, Long>as(Stores.inMemoryKeyValueStore("counts"))
                .withKeySerde(strings).withValueSerde(longs))
            .toStream()
            .mapValues(String::valueOf)
            .to("counts", Produced.with(strings, strings));
        Properties settings = settings(arguments[0], arguments[1]);
        for (int at = 2; at < arguments.length; at++) {
            String[] setting = arguments[at].split("=", 2);
            settings.put(setting[0], setting[1]);
        }
        if ("streams".equals(settings.get("group.protocol"))) {
            // With this protocol the broker sets both.
            settings.remove("consumer.session.timeout.ms");
            settings.remove("consumer.heartbeat.interval.ms");
        }
        new KafkaStreams(builder.build(), settings).start();
    }
}
