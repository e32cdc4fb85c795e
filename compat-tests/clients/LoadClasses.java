// Loads the classes that the Java programs of the tests use, so that scripts/clients can write them
// to a class-data sharing archive. A JVM that maps the archive starts with much less CPU time.

import java.io.File;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Properties;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class LoadClasses {
    /** The jars whose classes are all loaded. */
    static final String JARS = "(kafka-(clients|tools)|jopt|argparse|jackson-(core|databind)).*";

    @SuppressWarnings("deprecation") // The client 2.8 has no newer way to close a consumer.
    public static void main(String[] arguments) throws Exception {
        // The clients load the JDK's classes for sockets and JMX. Nothing answers them.
        try (ServerSocket silent = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"))) {
            Properties settings = new Properties();
            settings.put("bootstrap.servers", "127.0.0.1:" + silent.getLocalPort());
            Admin admin = Admin.create(settings);
            admin.listTopics();
            var values = new StringSerializer();
            var producer = new KafkaProducer<>(settings, values, values);
            settings.put("group.id", "classes");
            var texts = new StringDeserializer();
            var consumer = new KafkaConsumer<>(settings, texts, texts);
            consumer.subscribe(List.of("classes"));
            consumer.poll(Duration.ofMillis(300));
            consumer.close(Duration.ZERO);
            producer.close(Duration.ZERO);
            admin.close(Duration.ZERO);
        }
        for (String path : System.getProperty("java.class.path").split(File.pathSeparator)) {
            if (new File(path).getName().matches(JARS)) {
                loadAll(path);
            }
        }
    }

    static void loadAll(String path) throws Exception {
        try (JarFile jar = new JarFile(path)) {
            for (JarEntry entry : Collections.list(jar.entries())) {
                String name = entry.getName().replace('/', '.');
                if (!name.endsWith(".class")) {
                    continue;
                }
                try {
                    name = name.substring(0, name.length() - ".class".length());
                    Class.forName(name, false, ClassLoader.getSystemClassLoader());
                } catch (LinkageError | ClassNotFoundException needsAnotherLibrary) {
                    // No test can load this class either.
                }
            }
        }
    }
}
