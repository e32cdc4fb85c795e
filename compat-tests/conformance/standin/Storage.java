// Replaces what Kafka's formatter wrote with the result of `ottla kafka-storage format` for the same settings.
package conformance;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import kafka.server.SharedServer;
import org.apache.kafka.common.record.internal.ControlRecordType;
import org.apache.kafka.common.record.internal.ControlRecordUtils;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.metadata.storage.ScramParser;
import org.apache.kafka.server.common.Feature;
import org.apache.kafka.server.common.MetadataVersion;

final class Storage {
    private static final Set<String> FORMATTED = ConcurrentHashMap.newKeySet();

    private Storage() { }

    static void formatOnce(SharedServer shared, NodeConfig config, String file) throws Exception {
        String metadata = shared.brokerConfig().metadataLogDir();
        List<String> arguments = new ArrayList<>(List.of("kafka-storage", "format", "-t", shared.clusterId(), "-c", file));
        if (shared.bootstrap != null) {
            // The harness may choose a version that Kafka has not released.
            MetadataVersion version = shared.bootstrap.metadataVersion();
            arguments.add("--release-version=" + (version.isProduction() ? version : MetadataVersion.latestProduction()));
            for (Feature feature : Feature.PRODUCTION_FEATURES) {
                int level = Math.min(shared.bootstrap.featureLevel(feature.featureName()), feature.latestProduction());
                if (feature != Feature.KRAFT_VERSION) arguments.add("--feature=" + feature.featureName() + "=" + level);
            }
            ScramParser.take().forEach(user -> arguments.add("--add-scram=" + user));
            if (!config.values.containsKey("controller.quorum.voters")) arguments.add(initialControllers(metadata));
        }
        Path identity = Path.of(metadata, "meta.properties");
        var chosen = shared.metaPropsEnsemble().logDirProps().get(metadata);
        var directoryId = chosen == null ? null : chosen.directoryId().orElse(null);
        boolean isNew = emptyOnce(shared, metadata);
        for (String directory : config.values.getOrDefault("log.dirs", config.values.get("log.dir")).split(",")) {
            emptyOnce(shared, directory);
        }
        if (!isNew) return;
        if (Node.spawn(arguments).waitFor() != 0) throw Node.lastError();
        // Some tests expect the directory id that the harness has chosen.
        if (directoryId != null) {
            Files.writeString(identity, Files.readString(identity).replaceAll("(?m)^directory.id=.*", "directory.id=" + directoryId));
        }
    }

    /** Empties a directory unless Ottla has used it. Only the JVM's own working directory may be changed. */
    private static boolean emptyOnce(SharedServer shared, String directory) throws IOException {
        Path path = Path.of(directory).toAbsolutePath().normalize();
        if (!path.getParent().startsWith(Path.of("").toAbsolutePath())) {
            throw new IOException(directory + " is outside of the test's directory");
        }
        if (!FORMATTED.add(shared.clusterId() + path)) return false;
        Utils.delete(path.toFile());
        Files.createDirectories(path);
        return true;
    }

    private static String initialControllers(String metadata) throws IOException {
        Path snapshot = Path.of(metadata, "__cluster_metadata-0", "00000000000000000000-0000000000.checkpoint");
        byte[] bytes = Files.exists(snapshot) ? Files.readAllBytes(snapshot) : new byte[0];
        List<String> voters = new ArrayList<>();
        for (var batch : MemoryRecords.readableRecords(ByteBuffer.wrap(bytes)).batches()) {
            for (var record : batch) {
                if (!batch.isControlBatch() || ControlRecordType.parse(record.key()) != ControlRecordType.KRAFT_VOTERS) continue;
                for (var voter : ControlRecordUtils.deserializeVotersRecord(record.value()).voters()) {
                    var address = voter.endpoints().iterator().next();
                    voters.add(voter.voterId() + "@" + address.host() + ":" + address.port() + ":" + voter.voterDirectoryId());
                }
            }
        }
        return voters.isEmpty() ? "--no-initial-controllers" : "--initial-controllers=" + String.join(",", voters);
    }
}
