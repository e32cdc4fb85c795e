// Replaces what a node's broker and controller share in Kafka. It owns the node's process.
package kafka.server;

import conformance.MetadataViews;
import conformance.Node;
import java.net.InetSocketAddress;
import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import kafka.raft.KafkaRaftManager;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.image.loader.MetadataLoader;
import org.apache.kafka.metadata.bootstrap.BootstrapMetadata;
import org.apache.kafka.metadata.properties.MetaPropertiesEnsemble;
import org.apache.kafka.server.ServerSocketFactory;

public final class SharedServer {
    public final Node node = new Node(this);
    public final MetadataViews metadata;
    public final CompletableFuture<Map<Integer, InetSocketAddress>> voters;
    public final ServerSocketFactory sockets;
    /** The first metadata of the cluster. It is null on a node that is only a broker. */
    public BootstrapMetadata bootstrap;
    private final KafkaConfig config;
    private final MetaPropertiesEnsemble directories;

    public SharedServer(KafkaConfig config, MetaPropertiesEnsemble directories, Time time, Metrics metrics,
            CompletableFuture<Map<Integer, InetSocketAddress>> voters, Collection<InetSocketAddress> bootstrapServers,
            FaultHandlerFactory faults, ServerSocketFactory sockets) {
        // Tests read this key to decide whether to send request versions that Kafka has not released.
        Map<String, Object> values = new HashMap<>(config.originals());
        values.put("unstable.api.versions.enable", "false");
        this.config = new KafkaConfig(values, false);
        this.directories = directories;
        this.voters = voters;
        this.sockets = sockets;
        metadata = new MetadataViews(node);
    }

    public KafkaConfig brokerConfig() { return config; }
    public KafkaConfig controllerConfig() { return config; }
    public MetaPropertiesEnsemble metaPropsEnsemble() { return directories; }
    public String clusterId() { return directories.clusterId().orElseThrow(); }
    public MetadataLoader loader() { return metadata.loader(); }
    public KafkaRaftManager<?> raftManager() { return metadata.raftManager(); }
    public void stopForBroker() { node.stop(true); }
    public void stopForController() { node.stop(true); }
}
