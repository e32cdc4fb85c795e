// Asks the validator of each of Apache Kafka's keys about some values, for tests/validators.rs:
//
//   java -cp "$(scripts/kafka-jars)/*" libs/config/tests/data/Validators.java > libs/config/tests/data/kafka_4_4_validators.tsv
//
// A line has the resource, the key, and the values. "+" precedes an accepted value, and "-" a refused one.
import java.math.BigDecimal;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.TreeMap;
import java.util.regex.Pattern;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.config.ConfigException;

public class Validators {
    public static void main(String[] args) {
        print("broker", kafka.server.KafkaConfig.configDef());
        print("broker", org.apache.kafka.server.config.QuotaConfig.brokerQuotaConfigs());
        print("topic", org.apache.kafka.storage.internals.log.LogConfig.configDefCopy());
        print("group", org.apache.kafka.coordinator.group.GroupConfig.CONFIG_DEF);
    }

    static void print(String resource, ConfigDef keys) {
        for (var key : new TreeMap<>(keys.configKeys()).values()) {
            if (key.internalConfig || key.type == ConfigDef.Type.CLASS) continue;
            StringBuilder line = new StringBuilder(resource + "\t" + key.name);
            for (String value : values(key)) line.append(accepts(key, value) ? "\t+" : "\t-").append(value);
            System.out.println(line);
        }
    }

    /** Returns the extremes of the key's type, and the values around those that its validator names. */
    static Set<String> values(ConfigDef.ConfigKey key) {
        Set<String> values = new LinkedHashSet<>(List.of("", "x"));
        String rule = key.validator == null ? "" : key.validator.toString();
        switch (key.type) {
            case BOOLEAN -> values.addAll(List.of("true", "FALSE", "1"));
            case SHORT, INT, LONG, DOUBLE -> {
                values.addAll(List.of("-2", "-1", "0", "0.5", "1", "32767", "2147483647", "9223372036854775807"));
                Pattern.compile("(?<=[\\[, ])-?\\d+").matcher(rule).results().forEach(bound -> {
                    for (int step = -1; step <= 1; step++) values.add(new BigDecimal(bound.group()).add(new BigDecimal(step)).toString());
                });
            }
            default -> Pattern.compile("(?<=\\[|, )[\\w.-]+(?=[],])").matcher(rule).results().map(word -> word.group()).sorted()
                .forEach(word -> values.addAll(List.of(word.toLowerCase(Locale.ROOT), word, word.toUpperCase(Locale.ROOT))));
        }
        return values;
    }

    static boolean accepts(ConfigDef.ConfigKey key, String text) {
        try {
            Object value = ConfigDef.parseType(key.name, text, key.type);
            if (key.validator != null) key.validator.ensureValid(key.name, value);
            return true;
        } catch (ConfigException refused) {
            return false;
        }
    }
}
