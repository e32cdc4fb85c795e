// Copies a topic exactly once with Flink, in this process, and ends when the copy is complete:
// FlinkCopy BOOTSTRAP INPUT OUTPUT chained|unchained INCREMENTING|POOLING

import java.time.Duration;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.JobManagerOptions;
import org.apache.flink.configuration.RestOptions;
import org.apache.flink.configuration.RestartStrategyOptions;
import org.apache.flink.configuration.TaskManagerOptions;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

public class FlinkCopy {
    private static final int FAILS_AT_RECORD = 1_500;
    private static final AtomicInteger SEEN = new AtomicInteger();

    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0], input = arguments[1], output = arguments[2];
        KafkaSource<String> source = KafkaSource.<String>builder()
                .setBootstrapServers(bootstrap)
                .setTopics(input)
                .setGroupId(output)
                .setStartingOffsets(OffsetsInitializer.earliest())
                .setBounded(OffsetsInitializer.latest())
                .setValueOnlyDeserializer(new Slowly())
                .setProperty("max.poll.records", "10")
                .build();
        KafkaSink<String> sink = KafkaSink.<String>builder()
                .setBootstrapServers(bootstrap)
                .setRecordSerializer(KafkaRecordSerializationSchema.builder()
                        .setTopic(output)
                        .setValueSerializationSchema(new SimpleStringSchema())
                        .build())
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(output)
                .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(arguments[4]))
                // Flink asks for an hour, and transaction.max.timeout.ms is 15 minutes.
                .setProperty("transaction.timeout.ms", "600000")
                .build();

        var flink = StreamExecutionEnvironment.createLocalEnvironment(2, settings());
        flink.enableCheckpointing(500);
        if (arguments[3].equals("unchained")) {
            flink.disableOperatorChaining();
        }
        flink.fromSource(source, WatermarkStrategy.noWatermarks(), input).sinkTo(sink);
        flink.execute(output);
    }

    private static Configuration settings() {
        Configuration settings = new Configuration();
        settings.set(RestOptions.BIND_ADDRESS, "127.0.0.1");
        settings.set(JobManagerOptions.BIND_HOST, "127.0.0.1");
        settings.set(TaskManagerOptions.BIND_HOST, "127.0.0.1");
        settings.set(RestartStrategyOptions.RESTART_STRATEGY, "fixed-delay");
        settings.set(RestartStrategyOptions.RESTART_STRATEGY_FIXED_DELAY_ATTEMPTS, 10);
        return settings;
    }

    // The copy lasts for many checkpoints, and is restored from one of them at least once.
    private static class Slowly extends SimpleStringSchema {
        @Override
        public String deserialize(byte[] value) {
            if (SEEN.incrementAndGet() == FAILS_AT_RECORD) {
                throw new IllegalStateException("this failure is on purpose");
            }
            LockSupport.parkNanos(Duration.ofMillis(10).toNanos());
            return super.deserialize(value);
        }
    }
}
