// One Ottla process, which takes the place of a broker, a controller or both in Kafka's test harnesses.
package conformance;

import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.math.BigInteger;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import kafka.server.SharedServer;

public final class Node {
    private static final long WAIT_MS = 60_000;
    private static final int SIGTERM = 15;
    private static final Set<Node> RUNNING = ConcurrentHashMap.newKeySet();

    public final Probe probe = new Probe(this);
    final SharedServer shared;
    volatile NodeConfig config;
    private volatile Process process;
    private final List<LoginProxy> proxies = new ArrayList<>();

    public Node(SharedServer shared) {
        this.shared = shared;
    }

    public boolean isRunning() {
        return process != null && process.isAlive();
    }

    public int port(String listener) {
        return config.ports.get(listener);
    }

    /** Returns the running brokers of this node's cluster. */
    List<Node> brokers() {
        return RUNNING.stream().filter(node -> node.isRunning() && node.config.isBroker()
            && node.shared.clusterId().equals(shared.clusterId())).toList();
    }

    /** Returns a broker that can answer for this node. */
    Node broker() {
        if (config.isBroker() && isRunning()) return this;
        return brokers().stream().findAny().orElseThrow(() -> new NoSuchMethodError("a controller without brokers"));
    }

    public synchronized void start() {
        if (isRunning()) return;
        try {
            if (config == null) config = new NodeConfig(shared);
            String file = config.write().toString();
            Storage.formatOnce(shared, config, file);
            process = spawn(List.of("server", "--config", file));
            for (var login : config.logins) proxies.add(new LoginProxy(login));
            until(() -> {
                new Socket("localhost", config.firstPort()).close();
                if (!config.isBroker()) return true;
                return probe.metadata().brokers().find(shared.brokerConfig().nodeId()) != null && handlesSigterm();
            });
            RUNNING.add(this);
            if (MetricViews.areNeeded()) new MetricViews(this).register();
        } catch (Exception e) {
            stop(false);
            throw new IllegalStateException("Ottla did not start: " + e.getMessage(), e);
        }
    }

    /** A broker answers requests shortly before its start has ended. Until then, SIGTERM ends it without a controlled shutdown. */
    private boolean handlesSigterm() throws IOException {
        return Files.readAllLines(Path.of("/proc/" + process.pid() + "/status")).stream()
            .filter(line -> line.startsWith("SigCgt:"))
            .anyMatch(line -> new BigInteger(line.split("\t")[1], 16).testBit(SIGTERM - 1));
    }

    /** One case restarts the brokers without waiting for its change of their keys. Ottla can restart before that request is sent. */
    public void awaitUnansweredChange() {
        if (!isRunning() || !System.getProperty("conformance.log").contains("/testSocketServerConfigTest#")) return;
        try {
            until(() -> shared.metadata.liveConfig().originals().containsKey("max.connections.per.ip"));
        } catch (Exception e) {
            throw new IllegalStateException("The change of the configuration did not arrive: " + e.getMessage(), e);
        }
    }

    public synchronized void stop(boolean isClean) {
        RUNNING.remove(this);
        try {
            if (!isRunning()) return;
            if (isClean) process.destroy();
            else process.destroyForcibly();
            if (!process.waitFor(WAIT_MS, TimeUnit.MILLISECONDS)) throw new IllegalStateException("Ottla did not stop");
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        } finally {
            if (process != null) process.destroyForcibly();
            proxies.forEach(LoginProxy::close);
            proxies.clear();
        }
    }

    /** Starts Ottla, with its output in the log of the running case. */
    static Process spawn(List<String> arguments) throws IOException {
        List<String> command = new ArrayList<>(List.of(System.getenv("OTTLA_BIN")));
        command.addAll(arguments);
        var log = ProcessBuilder.Redirect.appendTo(new File(System.getProperty("conformance.log")));
        var builder = new ProcessBuilder(command).redirectErrorStream(true).redirectOutput(log);
        String krb5 = System.getProperty("java.security.krb5.conf");
        if (krb5 != null) builder.environment().put("KAFKA_OPTS", "-Djava.security.krb5.conf=" + krb5);
        return builder.start();
    }

    /** Returns the error that an Ottla process printed last. */
    static IOException lastError() throws IOException {
        String log = new String(Files.readAllBytes(Path.of(System.getProperty("conformance.log"))));
        return new IOException(log.substring(Math.max(0, log.lastIndexOf("\nerror"))).strip());
    }

    void until(Callable<Boolean> condition) throws Exception {
        for (long end = System.currentTimeMillis() + WAIT_MS; System.currentTimeMillis() < end; Thread.sleep(20)) {
            if (!isRunning()) throw lastError();
            try {
                if (condition.call()) return;
            } catch (IOException | UncheckedIOException notListening) {
                // The next round asks again.
            }
        }
        throw new IOException("the node is not ready after " + WAIT_MS + " ms");
    }
}
