// Sends one request with Kafka's own codecs and prints the response as JSON:
// `JsonRequest --bootstrap-server HOST:PORT API_KEY VERSION JSON`.
//
// The JSON names the fields as Kafka's request log does. Top-level fields that it leaves out have
// their defaults.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.DataInputStream;
import java.net.Socket;
import java.nio.ByteBuffer;
import org.apache.kafka.common.message.ApiMessageType;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.RequestUtils;
import org.apache.kafka.common.requests.ResponseHeader;

public final class JsonRequest {
    private JsonRequest() { }

    private static Class<?> converter(ApiMessage message) throws Exception {
        return Class.forName(message.getClass().getName() + "JsonConverter");
    }

    private static ObjectNode json(ApiMessage message, short version) throws Exception {
        return (ObjectNode) converter(message).getMethod("write", message.getClass(), short.class)
            .invoke(null, message, version);
    }

    public static void main(String[] arguments) throws Exception {
        String[] address = arguments[1].split(":");
        ApiMessageType type = ApiMessageType.fromApiKey(Short.parseShort(arguments[2]));
        short version = Short.parseShort(arguments[3]);
        ObjectNode fields = json(type.newRequest(), version);
        fields.setAll((ObjectNode) new ObjectMapper().readTree(arguments[4]));
        ApiMessage request = (ApiMessage) converter(type.newRequest())
            .getMethod("read", JsonNode.class, short.class).invoke(null, fields, version);
        RequestHeader header = new RequestHeader(ApiKeys.forId(type.apiKey()), version, "json", 1);
        ByteBuffer bytes =
            RequestUtils.serialize(header.data(), header.headerVersion(), request, version);
        try (Socket socket = new Socket(address[0], Integer.parseInt(address[1]))) {
            socket.setSoTimeout(60_000);
            ByteBuffer frame = ByteBuffer.allocate(4 + bytes.remaining());
            socket.getOutputStream().write(frame.putInt(bytes.remaining()).put(bytes).array());
            DataInputStream input = new DataInputStream(socket.getInputStream());
            ByteBuffer answer = ByteBuffer.wrap(input.readNBytes(input.readInt()));
            ResponseHeader.parse(answer, type.responseHeaderVersion(version));
            ApiMessage response = type.newResponse();
            response.read(new ByteBufferAccessor(answer), version);
            System.out.println(json(response, version));
        }
    }
}
