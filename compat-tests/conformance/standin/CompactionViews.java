// Rolls and compacts the offsets topic through requests, for the tests that call the log and the cleaner directly.
package conformance;

import java.io.File;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.internals.Topic;
import org.apache.kafka.storage.internals.checkpoint.OffsetCheckpointFile;
import org.apache.kafka.storage.internals.log.LogCleaner;
import org.apache.kafka.test.TestUtils;

record CompactionViews(Node node) {
    /** With the shortest segment.ms, the next commit starts a new segment. The tests do not use that segment. */
    Void roll(TopicPartition id) throws Exception {
        if (!id.topic().equals(Topic.GROUP_METADATA_TOPIC_NAME)) throw new NoSuchMethodError("UnifiedLog.roll");
        int port = node.port(node.shared.brokerConfig().interBrokerListenerName().value());
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", "localhost:" + port))) {
            var changes = List.of(set("segment.ms", "1"), set("min.cleanable.dirty.ratio", "0"));
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.TOPIC, id.topic()), changes)).all().get();
            admin.alterConsumerGroupOffsets("stand-in", Map.of(id, new OffsetAndMetadata(System.nanoTime()))).all().get();
        }
        return null;
    }

    private static AlterConfigOp set(String key, String value) {
        return new AlterConfigOp(new ConfigEntry(key, value), AlterConfigOp.OpType.SET);
    }

    LogCleaner cleaner() {
        File file = new File(node.shared.brokerConfig().logDirs().get(0), "cleaner-offset-checkpoint");
        return Partial.of(LogCleaner.class, Map.of("awaitCleaned", a -> {
            TestUtils.waitForCondition(
                () -> file.exists() && new OffsetCheckpointFile(file, null).read().getOrDefault(a[0], 0L) >= (long) a[1],
                (long) a[2], "the log was not compacted");
            return true;
        }));
    }
}
