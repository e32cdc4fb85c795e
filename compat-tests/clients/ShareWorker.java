// A worker of a share group with the Java client; see compat-tests/tests/share/worker.rs.

import java.io.IOException;
import java.io.OutputStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Properties;
import java.util.Set;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

public final class ShareWorker {
    private static volatile boolean stopped;

    private ShareWorker() { }

    private static AcknowledgeType verdict(ConsumerRecord<String, String> record) {
        boolean isFirst = record.deliveryCount().orElseThrow() == 1;
        return switch (record.value()) {
            case "reject" -> AcknowledgeType.REJECT;
            case "poison" -> AcknowledgeType.RELEASE;
            case "retry" -> isFirst ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT;
            default -> AcknowledgeType.ACCEPT;
        };
    }

    private static void work(KafkaShareConsumer<String, String> consumer, String mode) {
        // The next poll returns a record again if its lock was renewed.
        Set<String> renewing = new HashSet<>();
        while (!stopped) {
            List<String> confirmed = new ArrayList<>();
            int fresh = 0;
            for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(100))) {
                String place = record.partition() + " " + record.offset();
                boolean isRenewed = renewing.remove(place);
                if (!isRenewed) {
                    fresh++;
                    short count = record.deliveryCount().orElseThrow();
                    System.out.println("got " + place + " " + count + " " + record.value());
                }
                if (mode.equals("limited") && !isRenewed) {
                    renewing.add(place);
                    consumer.acknowledge(record, AcknowledgeType.RENEW);
                    confirmed.add("renewed 1");
                } else if (!mode.equals("implicit")) {
                    consumer.acknowledge(record, verdict(record));
                    if (verdict(record) != AcknowledgeType.RELEASE) {
                        confirmed.add("finished " + place);
                    }
                }
            }
            if (fresh > 0) {
                System.out.println("polled " + fresh);
            }
            if (!mode.equals("implicit")) {
                for (var failure : consumer.commitSync(Duration.ofSeconds(100)).values()) {
                    failure.ifPresent(error -> {
                        throw error;
                    });
                }
                confirmed.forEach(System.out::println);
            }
        }
    }

    public static void main(String[] arguments) {
        String name = arguments[1];
        String mode = arguments[2];
        Properties settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("group.id", name);
        settings.put("share.acknowledgement.mode", mode.equals("implicit") ? mode : "explicit");
        settings.put("fetch.max.wait.ms", "100");
        if (mode.equals("limited")) {
            settings.put("share.acquire.mode", "record_limit");
            settings.put("max.poll.records", "7");
        }
        Thread input = new Thread(() -> {
            try {
                System.in.transferTo(OutputStream.nullOutputStream());
            } catch (IOException error) {
                System.out.println("error " + error);
            }
            stopped = true;
        });
        input.setDaemon(true);
        input.start();
        var text = new StringDeserializer();
        try (var consumer = new KafkaShareConsumer<>(settings, text, text)) {
            consumer.subscribe(List.of(name));
            work(consumer, mode);
        }
    }
}
