// Replaces Kafka's broker with an Ottla process.
package kafka.server;

import conformance.LogViews;
import conformance.MetricViews;
import conformance.SecurityViews;
import java.time.Duration;
import kafka.network.SocketServer;
import kafka.raft.KafkaRaftManager;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.coordinator.group.GroupConfigManager;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.security.CredentialProvider;
import org.apache.kafka.server.authorizer.Authorizer;
import org.apache.kafka.storage.internals.log.LogManager;

public class BrokerServer implements KafkaBroker {
    private final SharedServer shared;

    public BrokerServer(SharedServer shared) { this.shared = shared; }
    public SharedServer sharedServer() { return shared; }
    public void startup() { shared.node.start(); }
    public void shutdown() {
        shared.node.awaitUnansweredChange();
        shared.node.stop(true);
    }
    public void shutdown(Duration timeout) { shared.node.stop(!timeout.isZero()); }
    /** A shutdown has already waited for the process. */
    public void awaitShutdown() { }
    public boolean isShutdown() { return !shared.node.isRunning(); }
    public BrokerState brokerState() { return isShutdown() ? BrokerState.NOT_RUNNING : BrokerState.RUNNING; }
    public String clusterId() { return shared.clusterId(); }
    public KafkaConfig config() { return shared.metadata.liveConfig(); }
    public int boundPort(ListenerName name) { return shared.node.port(name.value()); }
    public SocketServer socketServer() { return new SocketServer(shared); }
    public KRaftMetadataCache metadataCache() { return shared.metadata.cache(); }
    public KafkaRaftManager<?> raftManager() { return shared.raftManager(); }
    public KafkaApis dataPlaneRequestProcessor() { return shared.metadata.apis(); }
    public GroupCoordinator groupCoordinator() { return shared.metadata.groupCoordinator(); }
    public GroupConfigManager groupConfigManager() { return shared.metadata.groupConfigs(); }
    public ReplicaManager replicaManager() { return new LogViews(shared.node).replicaManager(); }
    public LogManager logManager() { return new LogViews(shared.node).logManager(); }
    public Metrics metrics() { return new MetricViews(shared.node).metrics(); }
    public scala.Option<Plugin<Authorizer>> authorizerPlugin() { return new SecurityViews(shared.node).authorizer(); }
    public DelegationTokenCache tokenCache() { return new SecurityViews(shared.node).tokens(); }
    public CredentialProvider credentialProvider() { return new SecurityViews(shared.node).credentials(); }
}
