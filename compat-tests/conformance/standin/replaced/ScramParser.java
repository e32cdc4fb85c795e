// Keeps the --add-scram arguments of Kafka's formatter for Ottla's. Kafka's records do not have the passwords.
package org.apache.kafka.metadata.storage;

import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.kafka.server.common.ApiMessageAndVersion;

public final class ScramParser {
    private static final AtomicReference<List<String>> USERS = new AtomicReference<>(List.of());

    private ScramParser() { }

    static List<ApiMessageAndVersion> parse(List<String> arguments) {
        USERS.set(arguments);
        return List.of();
    }

    public static List<String> take() {
        return USERS.getAndSet(List.of());
    }
}
