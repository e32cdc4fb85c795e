// Asks one broker through Kafka's protocol. It starts no thread, because the tests check for leaked threads.
package conformance;

import java.io.DataInputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.ApiVersionsResponseData;
import org.apache.kafka.common.message.DescribeConfigsRequestData;
import org.apache.kafka.common.message.DescribeConfigsResponseData;
import org.apache.kafka.common.message.MetadataRequestData;
import org.apache.kafka.common.message.MetadataResponseData;
import org.apache.kafka.common.message.SaslAuthenticateRequestData;
import org.apache.kafka.common.message.SaslHandshakeRequestData;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.requests.AbstractResponse;
import org.apache.kafka.common.requests.ApiVersionsRequest;
import org.apache.kafka.common.requests.DescribeConfigsResponse.ConfigSource;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.RequestUtils;

public final class Probe {
    private final Node node;

    Probe(Node node) {
        this.node = node;
    }

    @SuppressWarnings("unchecked")
    <T extends ApiMessage> T ask(ApiMessage request) {
        boolean isSecured = node.config.ports.containsKey(NodeConfig.PROBE);
        String listener = isSecured ? NodeConfig.PROBE : node.shared.brokerConfig().interBrokerListenerName().value();
        try (Socket socket = new Socket("localhost", node.port(listener))) {
            socket.setSoTimeout(30_000);
            if (isSecured) logIn(socket, NodeConfig.PROBE);
            return (T) exchange(socket, request);
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    static void logIn(Socket socket, String user) throws IOException {
        exchange(socket, new SaslHandshakeRequestData().setMechanism("PLAIN"));
        byte[] message = ("\0" + user + "\0" + user).getBytes(StandardCharsets.UTF_8);
        exchange(socket, new SaslAuthenticateRequestData().setAuthBytes(message));
    }

    private static ApiMessage exchange(Socket socket, ApiMessage request) throws IOException {
        ApiKeys api = ApiKeys.forId(request.apiKey());
        var header = new RequestHeader(api, api.latestVersion(false), "stand-in", 1);
        ByteBuffer body = RequestUtils.serialize(header.data(), header.headerVersion(), request, header.apiVersion());
        socket.getOutputStream().write(ByteBuffer.allocate(4 + body.remaining()).putInt(body.remaining()).put(body).array());
        var input = new DataInputStream(socket.getInputStream());
        byte[] response = new byte[input.readInt()];
        input.readFully(response);
        return AbstractResponse.parseResponse(ByteBuffer.wrap(response), header).data();
    }

    MetadataResponseData metadata() {
        return ask(new MetadataRequestData().setTopics(null));
    }

    ApiVersionsResponseData versions() {
        return ask(new ApiVersionsRequest.Builder().build().data());
    }

    /** Returns the position of the broker in the metadata log. */
    long metadataOffset() {
        return versions().finalizedFeaturesEpoch();
    }

    /** Returns the values of a resource without Ottla's own keys: all of them, or those that were set at run time. */
    Properties configs(ConfigResource.Type type, String name, boolean onlyDynamic) {
        var resource = new DescribeConfigsRequestData.DescribeConfigsResource()
            .setResourceType(type.id()).setResourceName(name).setConfigurationKeys(null);
        DescribeConfigsResponseData response = ask(new DescribeConfigsRequestData().setResources(List.of(resource)));
        Properties values = new Properties();
        for (var entry : response.results().get(0).configs()) {
            boolean isDynamic = ConfigSource.forId(entry.configSource()).source().name().startsWith("DYNAMIC");
            if (entry.value() != null && !entry.name().startsWith("ottla.") && (isDynamic || !onlyDynamic)) {
                values.put(entry.name(), entry.value());
            }
        }
        return values;
    }
}
