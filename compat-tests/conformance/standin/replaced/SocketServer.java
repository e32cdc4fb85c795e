// Replaces Kafka's network layer, which the tests ask for ports.
package kafka.network;

import kafka.server.KafkaConfig;
import kafka.server.SharedServer;
import org.apache.kafka.common.network.ListenerName;

public record SocketServer(SharedServer shared) {
    public int boundPort(ListenerName name) { return shared.node.port(name.value()); }
    public KafkaConfig config() { return shared.brokerConfig(); }
}
