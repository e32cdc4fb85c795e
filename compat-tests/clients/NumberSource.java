// A source connector of Kafka Connect that supports exactly-once: it writes the numbers from 0 up
// to `count` to `topic`, and its source offset is the next number. It writes the last `withheld`
// numbers only when `release.file` exists.

import java.io.File;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.source.ExactlyOnceSupport;
import org.apache.kafka.connect.source.SourceConnector;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.source.SourceTask;

public final class NumberSource extends SourceConnector {
    private Map<String, String> settings;

    @Override
    public String version() {
        return "1";
    }

    @Override
    public void start(Map<String, String> wanted) {
        settings = wanted;
    }

    @Override
    public void stop() { }

    @Override
    public Class<? extends Task> taskClass() {
        return Numbers.class;
    }

    @Override
    public List<Map<String, String>> taskConfigs(int maxTasks) {
        return List.of(settings);
    }

    @Override
    public ConfigDef config() {
        return new ConfigDef()
            .define("topic", ConfigDef.Type.STRING, ConfigDef.Importance.HIGH, "Written to.")
            .define("count", ConfigDef.Type.LONG, ConfigDef.Importance.HIGH, "How many numbers.")
            .define("withheld", ConfigDef.Type.LONG, ConfigDef.Importance.HIGH, "How many wait.")
            .define("release.file", ConfigDef.Type.STRING, ConfigDef.Importance.HIGH,
                "The file that they wait for.");
    }

    @Override
    public ExactlyOnceSupport exactlyOnceSupport(Map<String, String> wanted) {
        return ExactlyOnceSupport.SUPPORTED;
    }

    /** The one task. */
    public static final class Numbers extends SourceTask {
        private static final Map<String, String> PARTITION = Map.of("source", "numbers");
        private String topic;
        private long count;
        private long withheld;
        private File releaseFile;
        private long next;

        @Override
        public String version() {
            return "1";
        }

        @Override
        public void start(Map<String, String> settings) {
            topic = settings.get("topic");
            count = Long.parseLong(settings.get("count"));
            withheld = Long.parseLong(settings.get("withheld"));
            releaseFile = new File(settings.get("release.file"));
            Map<String, Object> offset = context.offsetStorageReader().offset(PARTITION);
            next = offset == null ? 0 : (Long) offset.get("next");
        }

        @Override
        public List<SourceRecord> poll() throws InterruptedException {
            // Slow enough to be killed in the middle.
            Thread.sleep(5);
            List<SourceRecord> records = new ArrayList<>();
            long end = releaseFile.exists() ? count : count - withheld;
            while (next < end && records.size() < 10) {
                String number = String.valueOf(next++);
                records.add(new SourceRecord(PARTITION, Map.of("next", next), topic, 0,
                    Schema.STRING_SCHEMA, number));
            }
            return records.isEmpty() ? null : records;
        }

        @Override
        public void stop() { }
    }
}
