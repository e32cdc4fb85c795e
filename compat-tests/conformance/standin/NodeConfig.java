// The server.properties of a node: the test's configuration, with the changes that a separate process needs.
package conformance;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;
import kafka.server.KafkaConfig;
import kafka.server.SharedServer;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.common.security.auth.KafkaPrincipalBuilder;
import org.apache.kafka.common.security.auth.PlaintextAuthenticationContext;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.utils.Utils;

final class NodeConfig {
    /** The name of the listener, and of the super user, through which the stand-in asks a secured broker. */
    static final String PROBE = "PROBE";
    /** The JVM has a network namespace of its own, so the ports below the ephemeral range are free. */
    private static final AtomicInteger NEXT_PORT = new AtomicInteger(10_000);
    private static final String BUILDER = "principal.builder.class";
    private static final String SERVER_RULES = "RULE:^O=A server,.*$/server/,RULE:^.*,CN=super-user$/server/,";
    /** Rules that give certificates the same principals as these classes of the tests. */
    private static final Map<String, String> CERTIFICATE_RULES = Map.of(
        "kafka.api.SslEndToEndAuthorizationTest$TestPrincipalBuilder", SERVER_RULES + "DEFAULT",
        "kafka.api.SslAdminIntegrationTest$TestPrincipalBuilder", SERVER_RULES + "RULE:^.*,CN=client$/client/,RULE:^.*$/ANONYMOUS/");

    final Map<String, String> values = new TreeMap<>();
    final Map<String, Integer> ports = new LinkedHashMap<>();
    final int httpPort = NEXT_PORT.getAndIncrement();
    final List<LoginProxy.Login> logins = new ArrayList<>();
    private final Map<String, String> protocols = new TreeMap<>();
    private final KafkaConfig kafka;

    NodeConfig(SharedServer shared) throws Exception {
        kafka = shared.brokerConfig();
        kafka.originals().forEach((key, value) -> {
            if (value != null) values.put(key, text(value));
        });
        kafka.effectiveListenerSecurityProtocolMap().forEach((name, protocol) -> protocols.put(name.value(), protocol.name));
        choosePorts(shared);
        // The default directory does not belong to the test.
        if (!values.containsKey("log.dir")) values.putIfAbsent("log.dirs", kafka.metadataLogDir());
        String jaas = System.getProperty("java.security.auth.login.config");
        if (jaas != null && Files.exists(Path.of(jaas))) values.put("ottla.sasl.jaas.file", jaas);
        boolean hasUnsignedTokens = System.getProperty("conformance.log").contains(".SaslOAuthBearerSslEndToEndAuthorizationTest/");
        if (hasUnsignedTokens) values.put("ottla.sasl.allow.unsigned.tokens", "true");
        values.put("ottla.http.listeners", MetricViews.areNeeded() ? "http://127.0.0.1:" + httpPort : "");
        // This is Kafka's default. Ottla's is too short for a machine that runs several classes at once.
        values.putIfAbsent("broker.session.timeout.ms", "9000");
        if (isBroker() && (hasAuthorizer() || kafka.interBrokerSecurityProtocol() != SecurityProtocol.PLAINTEXT)) {
            addProbeListener();
            // The tests of OAuth clients give their single broker no way to get a token for itself.
            if ("OAUTHBEARER".equals(values.get("sasl.mechanism.inter.broker.protocol")) && !hasUnsignedTokens) {
                replicateOverProbeListener();
            }
        }
        if (hasAuthorizer()) {
            // These subclasses behave like their base class in all but a few cases.
            for (String subclass : List.of("kafka.api.SslAdminIntegrationTest$TestableStandardAuthorizer",
                    "kafka.server.AlterCredentialsTest$TestStandardAuthorizer")) {
                values.replace("authorizer.class.name", subclass, "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
            }
            String rules = CERTIFICATE_RULES.get(values.getOrDefault(BUILDER, ""));
            if (rules != null) {
                values.remove(BUILDER);
                values.put("ssl.principal.mapping.rules", rules);
            }
            if (values.keySet().stream().anyMatch(key -> key.endsWith(BUILDER))) replacePrincipalBuilder();
        }
        // Ottla's own tier takes the place of the plug-in.
        if (Boolean.parseBoolean(values.get("remote.log.storage.system.enable"))) {
            values.put("ottla.archive.url", Files.createDirectories(Path.of("tier-" + shared.clusterId())).toAbsolutePath().toString());
            values.put("ottla.archive.interval.ms", "1000");
        }
    }

    boolean isBroker() {
        return values.get("process.roles").contains("broker");
    }

    boolean hasAuthorizer() {
        return !values.getOrDefault("authorizer.class.name", "").isEmpty();
    }

    int firstPort() {
        return ports.values().iterator().next();
    }

    Path write() throws IOException {
        Path file = Files.createTempFile("server", ".properties");
        Properties properties = new Properties();
        properties.putAll(values);
        try (var writer = Files.newBufferedWriter(file)) {
            properties.store(writer, null);
        }
        System.err.println("stand-in: starting a node with " + values);
        return file;
    }

    private static String text(Object value) {
        if (value instanceof Password password) return password.value();
        if (value instanceof Class<?> type) return type.getName();
        if (value instanceof List<?> list) return list.stream().map(NodeConfig::text).collect(Collectors.joining(","));
        return value.toString();
    }

    /** Replaces port 0, with the port that the harness has reserved if there is one. */
    private void choosePorts(SharedServer shared) throws Exception {
        for (String key : List.of("listeners", "advertised.listeners")) {
            if (!values.containsKey(key)) continue;
            List<String> listeners = new ArrayList<>();
            for (String listener : values.get(key).split(" *, *")) {
                String name = listener.split(":")[0].toUpperCase(Locale.ROOT);
                String withoutPort = listener.substring(0, listener.lastIndexOf(':') + 1);
                int port = Integer.parseInt(listener.substring(withoutPort.length()));
                if (key.equals("listeners")) {
                    var address = new InetSocketAddress("localhost", port == 0 ? NEXT_PORT.getAndIncrement() : port);
                    try (var reserved = shared.sockets.openServerSocket(name, address, -1, -1)) {
                        ports.put(name, reserved.socket().getLocalPort());
                    }
                }
                listeners.add(withoutPort + (port == 0 ? ports.getOrDefault(name, 0) : port));
            }
            values.put(key, String.join(",", listeners));
        }
        if (values.getOrDefault("controller.quorum.voters", "").endsWith(":0")) {
            var voter = isBroker() ? shared.voters.get().entrySet().iterator().next()
                : Map.entry(kafka.nodeId(), new InetSocketAddress(firstPort()));
            values.put("controller.quorum.voters", voter.getKey() + "@localhost:" + voter.getValue().getPort());
        }
    }

    private void addProbeListener() {
        ports.put(PROBE, NEXT_PORT.getAndIncrement());
        for (String key : List.of("listeners", "advertised.listeners")) {
            values.computeIfPresent(key, (k, others) -> others + "," + PROBE + "://localhost:" + ports.get(PROBE));
        }
        requireLogin(PROBE, PROBE);
        addSuperUser(PROBE);
    }

    private void replicateOverProbeListener() {
        values.remove("security.inter.broker.protocol");
        values.put("inter.broker.listener.name", PROBE);
        values.put("sasl.mechanism.inter.broker.protocol", "PLAIN");
    }

    private void addSuperUser(String user) {
        values.merge("super.users", "User:" + user, (others, added) -> others + ";" + added);
    }

    /** Makes a listener accept one user, whose password is its name. */
    private void requireLogin(String listener, String user) {
        protocols.put(listener, "SASL_PLAINTEXT");
        values.put("listener.security.protocol.map", Utils.mkString(protocols, "", "", ":", ","));
        String prefix = "listener.name." + listener.toLowerCase(Locale.ROOT);
        values.put(prefix + ".sasl.enabled.mechanisms", "PLAIN");
        values.put(prefix + ".plain.sasl.jaas.config", String.format(
            "org.apache.kafka.common.security.plain.PlainLoginModule required"
                + " username=\"%1$s\" password=\"%1$s\" user_%1$s=\"%1$s\";", user));
    }

    /**
     * The authorization tests use a Java class that gives each plaintext listener a principal. Here a proxy in front
     * of each listener logs in as that principal, and the nodes are super users to each other.
     */
    private void replacePrincipalBuilder() throws ClassNotFoundException {
        List<String> listeners = ports.keySet().stream().filter(name -> !name.equals(PROBE)).toList();
        if (!listeners.stream().allMatch(name -> protocols.get(name).equals("PLAINTEXT"))) return;
        String ofAll = values.remove(BUILDER);
        addSuperUser("ANONYMOUS");
        if (!isBroker()) return;
        values.putIfAbsent("advertised.listeners", values.get("listeners"));
        replicateOverProbeListener();
        for (String name : listeners) {
            if (kafka.controllerListenerNames().contains(name)) continue;
            var context = new PlaintextAuthenticationContext(InetAddress.getLoopbackAddress(), name);
            String own = values.remove("listener.name." + name.toLowerCase(Locale.ROOT) + "." + BUILDER);
            var principal = Utils.newInstance(own == null ? ofAll : own, KafkaPrincipalBuilder.class).build(context);
            if (!principal.getPrincipalType().equals("User")) {
                throw new IllegalStateException("principal.builder.class makes the principal " + principal);
            }
            var login = new LoginProxy.Login(ports.get(name), NEXT_PORT.getAndIncrement(), principal.getName());
            values.put("listeners", values.get("listeners").replace(":" + login.port(), ":" + login.brokerPort()));
            requireLogin(name, login.user());
            logins.add(login);
        }
    }
}
