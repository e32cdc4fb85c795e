// Kafka's objects for a broker's replicas and logs, answered from Ottla's responses.
package conformance;

import java.io.File;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import kafka.cluster.Partition;
import kafka.server.ReplicaManager;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.DescribeLogDirsRequestData;
import org.apache.kafka.common.message.DescribeLogDirsResponseData;
import org.apache.kafka.common.message.DescribeLogDirsResponseData.DescribeLogDirsResult;
import org.apache.kafka.common.message.ListOffsetsRequestData;
import org.apache.kafka.common.message.ListOffsetsResponseData;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.ListOffsetsRequest;
import org.apache.kafka.storage.internals.log.LogConfig;
import org.apache.kafka.storage.internals.log.LogManager;
import org.apache.kafka.storage.internals.log.UnifiedLog;
import scala.Option;
import scala.jdk.javaapi.OptionConverters;

public record LogViews(Node node) {
    private record Replica(String directory, long bytes) { }

    public ReplicaManager replicaManager() {
        return Partial.of(ReplicaManager.class, Map.of(
            "metadataCache", a -> node.shared.metadata.cache(),
            "logManager", a -> logManager(),
            "onlinePartition", a -> OptionConverters.toScala(partition((TopicPartition) a[0])),
            "localLog", a -> OptionConverters.toScala(log((TopicPartition) a[0], false)),
            "localLogOrException", a -> log((TopicPartition) a[0], false).orElseThrow()));
    }

    public LogManager logManager() {
        return Partial.of(LogManager.class, Map.of(
            "getLog", a -> log((TopicPartition) a[0], a.length > 1 && (boolean) a[1]),
            "cleaner", a -> new CompactionViews(node).cleaner(),
            "isLogDirOnline", a -> directories().stream().anyMatch(one -> one.logDir().equals(a[0]) && one.errorCode() == 0),
            "liveLogDirs", a -> node.shared.brokerConfig().logDirs().stream().map(File::new).toList()));
    }

    private Optional<Partition> partition(TopicPartition id) {
        if (!node.isRunning()) return Optional.empty();
        var state = node.shared.metadata.refresh().getLeaderAndIsr(id.topic(), id.partition());
        return log(id, false).flatMap(log -> state.map(leader -> Partial.of(Partition.class, Map.of(
            "getLeaderEpoch", a -> leader.leaderEpoch(),
            "leaderReplicaIdOpt", a -> Option.apply(leader.leader()),
            "leaderLogIfLocal", a -> Option.apply(leader.leader() == node.shared.brokerConfig().nodeId() ? log : null)))));
    }

    private Optional<UnifiedLog> log(TopicPartition id, boolean isFuture) {
        return replica(id, isFuture).map(replica -> Partial.of(UnifiedLog.class, Map.of(
            "dir", a -> new File(replica.directory, id.toString()),
            "roll", a -> new CompactionViews(node).roll(id),
            "parentDir", a -> replica.directory,
            "size", a -> replica(id, isFuture).orElseThrow().bytes,
            "config", a -> new LogConfig(node.probe.configs(ConfigResource.Type.TOPIC, id.topic(), false),
                node.probe.configs(ConfigResource.Type.TOPIC, id.topic(), true).stringPropertyNames()),
            "logStartOffset", a -> offset(id, ListOffsetsRequest.EARLIEST_TIMESTAMP),
            "logEndOffset", a -> offset(id, ListOffsetsRequest.LATEST_TIMESTAMP))));
    }

    private List<DescribeLogDirsResult> directories() {
        return node.probe.<DescribeLogDirsResponseData>ask(new DescribeLogDirsRequestData().setTopics(null)).results();
    }

    private Optional<Replica> replica(TopicPartition id, boolean isFuture) {
        if (!node.isRunning()) {
            return node.shared.brokerConfig().logDirs().stream().filter(path -> !isFuture && new File(path, id.toString()).exists())
                .map(path -> new Replica(path, -1)).findAny();
        }
        for (DescribeLogDirsResult directory : directories()) {
            for (var topic : directory.topics()) {
                for (var partition : topic.partitions()) {
                    if (id.equals(new TopicPartition(topic.name(), partition.partitionIndex())) && partition.isFutureKey() == isFuture) {
                        return Optional.of(new Replica(directory.logDir(), partition.partitionSize()));
                    }
                }
            }
        }
        return Optional.empty();
    }

    /** With the debugging replica id, a follower answers too. */
    private long offset(TopicPartition id, long timestamp) {
        var partition = new ListOffsetsRequestData.ListOffsetsPartition().setPartitionIndex(id.partition()).setTimestamp(timestamp);
        var topic = new ListOffsetsRequestData.ListOffsetsTopic().setName(id.topic()).setPartitions(List.of(partition));
        ListOffsetsResponseData response = node.probe.ask(
            new ListOffsetsRequestData().setReplicaId(ListOffsetsRequest.DEBUGGING_REPLICA_ID).setTopics(List.of(topic)));
        var result = response.topics().get(0).partitions().get(0);
        Errors.forCode(result.errorCode()).maybeThrow();
        return result.offset();
    }
}
