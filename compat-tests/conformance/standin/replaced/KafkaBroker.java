// The methods of a broker that the stand-in has. A test that calls another one ends with NoSuchMethodError.
package kafka.server;

import java.time.Duration;
import kafka.network.SocketServer;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.metadata.MetadataCache;
import org.apache.kafka.security.CredentialProvider;
import org.apache.kafka.server.authorizer.Authorizer;
import org.apache.kafka.storage.internals.log.LogManager;

public interface KafkaBroker {
    void startup();
    void shutdown();
    void shutdown(Duration timeout);
    void awaitShutdown();
    boolean isShutdown();
    BrokerState brokerState();
    String clusterId();
    KafkaConfig config();
    int boundPort(ListenerName name);
    SocketServer socketServer();
    MetadataCache metadataCache();
    KafkaApis dataPlaneRequestProcessor();
    GroupCoordinator groupCoordinator();
    ReplicaManager replicaManager();
    LogManager logManager();
    Metrics metrics();
    scala.Option<Plugin<Authorizer>> authorizerPlugin();
    DelegationTokenCache tokenCache();
    CredentialProvider credentialProvider();
}
