// Replaces Kafka's controller with an Ottla process. A combined node shares the process with its broker.
package kafka.server;

import conformance.SecurityViews;
import java.util.concurrent.CompletableFuture;
import kafka.network.SocketServer;
import kafka.raft.KafkaRaftManager;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.controller.Controller;
import org.apache.kafka.metadata.KafkaConfigSchema;
import org.apache.kafka.metadata.bootstrap.BootstrapMetadata;
import org.apache.kafka.server.authorizer.Authorizer;

public class ControllerServer {
    private final SharedServer shared;
    private final CompletableFuture<Integer> port = new CompletableFuture<>();

    public ControllerServer(SharedServer shared, KafkaConfigSchema schema, BootstrapMetadata bootstrap) {
        this.shared = shared;
        shared.bootstrap = bootstrap;
    }

    public void startup() {
        shared.node.start();
        port.complete(shared.node.port(config().controllerListenerNames().get(0)));
    }

    public void shutdown() { shared.node.stop(true); }
    /** A shutdown has already waited for the process. */
    public void awaitShutdown() { }
    public SharedServer sharedServer() { return shared; }
    public String clusterId() { return shared.clusterId(); }
    public KafkaConfig config() { return shared.brokerConfig(); }
    public SocketServer socketServer() { return new SocketServer(shared); }
    public CompletableFuture<Integer> socketServerFirstBoundPortFuture() { return port; }
    public KafkaRaftManager<?> raftManager() { return shared.raftManager(); }
    public Controller controller() { return shared.metadata.controller(); }
    public scala.Option<Plugin<Authorizer>> authorizerPlugin() { return new SecurityViews(shared.node).authorizer(); }
}
