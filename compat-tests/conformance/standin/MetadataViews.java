// Kafka's objects for the cluster metadata, answered from Ottla's responses.
package conformance;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.io.UncheckedIOException;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalInt;
import kafka.raft.KafkaRaftManager;
import kafka.server.KafkaApis;
import kafka.server.KafkaConfig;
import org.apache.kafka.clients.admin.AlterConfigOp.OpType;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.internals.Topic;
import org.apache.kafka.common.message.DescribeQuorumResponseData;
import org.apache.kafka.common.message.IncrementalAlterConfigsRequestData;
import org.apache.kafka.common.metadata.PartitionRecord;
import org.apache.kafka.common.metadata.RegisterBrokerRecord;
import org.apache.kafka.common.metadata.TopicRecord;
import org.apache.kafka.common.requests.DescribeQuorumRequest;
import org.apache.kafka.common.requests.IncrementalAlterConfigsResponse;
import org.apache.kafka.controller.Controller;
import org.apache.kafka.controller.ResultOrError;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.coordinator.group.GroupConfigManager;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.image.MetadataDelta;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.image.MetadataProvenance;
import org.apache.kafka.image.loader.MetadataLoader;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.raft.KafkaRaftClient;
import org.apache.kafka.raft.LeaderAndEpoch;
import org.apache.kafka.raft.LogOffsetMetadata;
import org.apache.kafka.raft.RaftLog;
import org.apache.kafka.server.common.KRaftVersion;

public final class MetadataViews {
    private final Node node;
    /** A stopped broker keeps the metadata that it reported last. */
    private final KRaftMetadataCache lastCache;

    public MetadataViews(Node node) {
        this.node = node;
        lastCache = new KRaftMetadataCache(node.shared.brokerConfig().nodeId(), () -> KRaftVersion.KRAFT_VERSION_0);
    }

    /** Returns a cache that asks the broker at every call. */
    public KRaftMetadataCache cache() {
        return Partial.of(KRaftMetadataCache.class, (self, method, arguments) -> switch (method.getName()) {
            case "topicConfig" -> node.probe.configs(ConfigResource.Type.TOPIC, (String) arguments[0], true);
            case "currentImage" -> throw new NoSuchMethodError("KRaftMetadataCache.currentImage");
            default -> method.invoke(refresh(), arguments);
        });
    }

    KRaftMetadataCache refresh() {
        if (!node.isRunning()) return lastCache;
        var metadata = node.probe.metadata();
        var delta = new MetadataDelta.Builder().setImage(MetadataImage.EMPTY).build();
        for (var broker : metadata.brokers()) {
            var record = new RegisterBrokerRecord().setBrokerId(broker.nodeId()).setFenced(false).setRack(broker.rack());
            for (Node other : node.brokers()) {
                if (other.shared.brokerConfig().nodeId() != broker.nodeId()) continue;
                other.config.ports.forEach((name, port) -> record.endPoints()
                    .add(new RegisterBrokerRecord.BrokerEndpoint().setName(name).setHost(broker.host()).setPort(port)));
            }
            delta.replay(record);
        }
        for (var topic : metadata.topics()) {
            delta.replay(new TopicRecord().setName(topic.name()).setTopicId(topic.topicId()));
            for (var partition : topic.partitions()) {
                delta.replay(new PartitionRecord().setTopicId(topic.topicId()).setPartitionId(partition.partitionIndex())
                    .setLeader(partition.leaderId()).setLeaderEpoch(partition.leaderEpoch())
                    .setReplicas(partition.replicaNodes()).setIsr(partition.isrNodes()));
            }
        }
        lastCache.setImage(delta.apply(MetadataProvenance.EMPTY));
        return lastCache;
    }

    /** Returns the broker's configuration, with the values that it reports as changed at run time. */
    public KafkaConfig liveConfig() {
        KafkaConfig config = node.shared.brokerConfig();
        try {
            if (!node.isRunning()) return config;
            var changed = node.probe.configs(ConfigResource.Type.BROKER, String.valueOf(config.nodeId()), true);
            if (changed.isEmpty()) return config;
            config.originals().forEach(changed::putIfAbsent);
            return new KafkaConfig(changed, false);
        } catch (UncheckedIOException stoppingOrFull) {
            return config;
        }
    }

    public KafkaApis apis() {
        return Partial.of(KafkaApis.class, Map.of(
            "brokerId", a -> node.shared.brokerConfig().nodeId(),
            "metadataCache", a -> cache(),
            "authorizerPlugin", a -> new SecurityViews(node).authorizer(),
            "isConsumerGroupProtocolEnabled", a -> node.probe.versions().finalizedFeatures().find("group.version") != null
                && node.config.values.getOrDefault("group.coordinator.rebalance.protocols", "consumer").contains("consumer")));
    }

    public GroupCoordinator groupCoordinator() {
        // The tests create __consumer_offsets themselves, with these keys.
        var keys = Map.of("cleanup.policy", "compact", "compression.type", "producer",
            "segment.bytes", node.config.values.getOrDefault("offsets.topic.segment.bytes", "104857600"));
        return Partial.of(GroupCoordinator.class, Map.of("groupMetadataTopicConfigs", a -> keys, "groupConfig", this::groupConfig));
    }

    public GroupConfigManager groupConfigs() {
        return Partial.of(GroupConfigManager.class, Map.of("groupConfig", this::groupConfig));
    }

    private Optional<GroupConfig> groupConfig(Object[] arguments) {
        var values = node.probe.configs(ConfigResource.Type.GROUP, (String) arguments[0], true);
        return values.isEmpty() ? Optional.empty() : Optional.of(new GroupConfig(values));
    }

    /** As in Kafka, a stopped node has none. */
    public MetadataLoader loader() {
        if (!node.isRunning()) return null;
        return Partial.of(MetadataLoader.class, Map.of("lastAppliedOffset", a -> node.probe.metadataOffset()));
    }

    public KafkaRaftManager<?> raftManager() {
        // A broker answers a change only when it has applied it, so the furthest broker has every answered change.
        Partial.Body end = a -> new LogOffsetMetadata(
            1 + node.brokers().stream().mapToLong(broker -> broker.probe.metadataOffset()).max().orElse(0));
        return Partial.of(KafkaRaftManager.class, Map.of(
            "raftLog", a -> Partial.of(RaftLog.class, Map.of("endOffset", end)),
            "client", a -> Partial.of(KafkaRaftClient.class, Map.of("leaderAndEpoch", b -> quorumLeader()))));
    }

    private LeaderAndEpoch quorumLeader() {
        DescribeQuorumResponseData response =
            node.broker().probe.ask(DescribeQuorumRequest.singletonRequest(Topic.CLUSTER_METADATA_TOPIC_PARTITION));
        var quorum = response.topics().get(0).partitions().get(0);
        return new LeaderAndEpoch(quorum.leaderId() < 0 ? OptionalInt.empty() : OptionalInt.of(quorum.leaderId()), quorum.leaderEpoch());
    }

    public Controller controller() {
        return Partial.of(Controller.class, Map.of(
            "isActive", a -> quorumLeader().isLeader(node.shared.brokerConfig().nodeId()),
            "waitForReadyBrokers", a -> {
                node.until(() -> (int) a[0] == 0 || node.broker().probe.metadata().brokers().size() >= (int) a[0]);
                return completedFuture(null);
            },
            "findAllTopicIds", a -> completedFuture(topicIds()),
            "findTopicIds", a -> {
                Map<String, ResultOrError<Uuid>> found = new HashMap<>();
                topicIds().forEach((name, id) -> found.put(name, ResultOrError.of(id)));
                found.keySet().retainAll((Collection<?>) a[1]);
                return completedFuture(found);
            },
            "incrementalAlterConfigs", a -> completedFuture(alterConfigs((Map<?, ?>) a[1]))));
    }

    /** The controller knows each topic that a client has seen, so the broker with the newest metadata answers for it. */
    private Map<String, Uuid> topicIds() {
        Map<String, Uuid> ids = new HashMap<>();
        Node newest = node.brokers().stream().max(Comparator.comparingLong(one -> one.probe.metadataOffset())).orElseGet(node::broker);
        newest.probe.metadata().topics().forEach(topic -> ids.put(topic.name(), topic.topicId()));
        return ids;
    }

    private Object alterConfigs(Map<?, ?> changes) {
        var request = new IncrementalAlterConfigsRequestData();
        changes.forEach((key, operations) -> {
            var target = (ConfigResource) key;
            var resource = new IncrementalAlterConfigsRequestData.AlterConfigsResource()
                .setResourceType(target.type().id()).setResourceName(target.name());
            ((Map<?, ?>) operations).forEach((name, value) -> {
                var operation = (Map.Entry<?, ?>) value;
                resource.configs().add(new IncrementalAlterConfigsRequestData.AlterableConfig().setName((String) name)
                    .setConfigOperation(((OpType) operation.getKey()).id()).setValue((String) operation.getValue()));
            });
            request.resources().add(resource);
        });
        return IncrementalAlterConfigsResponse.fromResponseData(node.broker().probe.ask(request));
    }
}
