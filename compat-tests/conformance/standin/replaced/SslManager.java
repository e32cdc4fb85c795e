// Kafka's class writes key stores for every cluster, which takes longer than most cases. This one waits until a
// listener needs them.
package org.apache.kafka.common.test;

import java.io.File;
import java.io.IOException;
import java.util.AbstractMap;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.common.network.ConnectionMode;
import org.apache.kafka.test.TestSslUtils.SslConfigsBuilder;

public class SslManager {
    private final File trustStore;
    private Map<String, Object> server;

    public SslManager() throws IOException {
        trustStore = File.createTempFile("trust", ".jks");
    }

    public Map<String, Object> createSslConfig() {
        return new AbstractMap<>() {
            @Override
            public Set<Map.Entry<String, Object>> entrySet() {
                if (server == null) server = build(new SslConfigsBuilder(ConnectionMode.SERVER).createNewTrustStore(trustStore));
                return server.entrySet();
            }
        };
    }

    public Map<String, Object> createClientSslConfig() {
        return build(new SslConfigsBuilder(ConnectionMode.CLIENT).useExistingTrustStore(trustStore));
    }

    /** The files go with the JVM's working directory. */
    public void close() { }

    private static Map<String, Object> build(SslConfigsBuilder builder) {
        try {
            return builder.build();
        } catch (Exception e) {
            throw new IllegalStateException(e);
        }
    }
}
