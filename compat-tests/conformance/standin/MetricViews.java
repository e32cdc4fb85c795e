// The three of Kafka's metrics that many tests read in passing, answered from Ottla's /metrics.
package conformance;

import com.yammer.metrics.core.Gauge;
import com.yammer.metrics.core.Meter;
import com.yammer.metrics.core.Metric;
import com.yammer.metrics.core.MetricName;
import com.yammer.metrics.core.MetricsRegistry;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import org.apache.kafka.common.metrics.Measurable;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.server.metrics.KafkaYammerMetrics;

public record MetricViews(Node node) {
    private static final String EXPIRED = "ottla_connections_closed_total{reason=\"session_expired\"}";
    private static final String REFUSED = "ottla_connections_closed_total{reason=\"login_failed\"}";
    private static final String UNCLEAN = "kafka_controller_controllerstats_uncleanleaderelections_total";

    /** Only the nodes of these classes get an HTTP listener. */
    static boolean areNeeded() {
        return System.getProperty("conformance.log").matches(".*(EndToEndAuthorization\\w*|UncleanLeaderElection)Test/.*");
    }

    /** Puts the sums of this node's cluster into the JVM's registry. */
    void register() throws ReflectiveOperationException {
        register("ExpiredConnectionsKilledCount", Partial.of(Gauge.class, Map.of("value", a -> sum(EXPIRED), "processWith", a -> null)));
        register("UncleanLeaderElectionsPerSec", Partial.of(Meter.class, Map.of("count", a -> (long) sum(UNCLEAN), "stop", a -> null,
            "processWith", a -> null)));
    }

    private static void register(String name, Metric metric) throws ReflectiveOperationException {
        var id = new MetricName("conformance", "Ottla", name);
        var add = MetricsRegistry.class.getDeclaredMethod("getOrAdd", MetricName.class, Metric.class);
        add.setAccessible(true);
        KafkaYammerMetrics.defaultRegistry().removeMetric(id);
        add.invoke(KafkaYammerMetrics.defaultRegistry(), id, metric);
    }

    public Metrics metrics() {
        if (!areNeeded()) throw new NoSuchMethodError("KafkaBroker.metrics");
        Metrics metrics = new Metrics();
        Map.of("expired-connections-killed-count", EXPIRED, "failed-reauthentication-total", REFUSED).forEach((name, series) ->
            metrics.addMetric(metrics.metricName(name, "socket-server-metrics"), (Measurable) (config, now) -> read(series)));
        return metrics;
    }

    private double sum(String series) {
        return node.brokers().stream().mapToDouble(broker -> new MetricViews(broker).read(series)).sum();
    }

    /** A series with a label appears at its first event, but the name of its metric must be known. */
    private double read(String series) {
        try (Socket socket = new Socket("localhost", node.config.httpPort)) {
            socket.getOutputStream().write("GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n".getBytes(StandardCharsets.UTF_8));
            String page = new String(socket.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
            if (!page.contains(series.split("_total")[0])) throw new IOException("/metrics lacks " + series);
            return page.lines().filter(line -> line.startsWith(series + " "))
                .mapToDouble(line -> Double.parseDouble(line.substring(series.length()))).sum();
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }
}
