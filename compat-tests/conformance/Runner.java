// Runs Apache Kafka's test classes with JUnit, for scripts/conformance.
//
//   Runner list JAR...                  prints "JAR, class, method" for each test that starts a cluster
//   Runner run FOLDER CLASS METHOD...   appends "method, variant, outcome, seconds, detail" to FOLDER/results.tsv
package conformance;

import java.io.IOException;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.regex.Pattern;
import java.util.zip.ZipFile;
import org.junit.platform.commons.annotation.Testable;
import org.junit.platform.commons.support.AnnotationSupport;
import org.junit.platform.commons.support.HierarchyTraversalMode;
import org.junit.platform.commons.support.ReflectionSupport;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

public final class Runner implements TestExecutionListener {
    /** A class that names one of these, or whose superclass does, starts a cluster in its ordinary tests. */
    private static final Pattern HARNESS = Pattern.compile(
        "KRaftQuorumImplementation|KafkaClusterTestKit|EmbeddedKafkaCluster|EmbeddedConnect");

    private final Path folder;
    private final List<String> unreported;
    /** The results of the running method. They are written together, so that a run resumes at a method. */
    private final List<String> lines = new ArrayList<>();
    private final Map<String, Integer> variantCounts = new HashMap<>();
    private String variant = "";
    private long startedMs = System.currentTimeMillis();

    private Runner(Path folder, List<String> methods) {
        this.folder = folder;
        this.unreported = new ArrayList<>(methods);
    }

    public static void main(String[] args) throws Exception {
        List<String> all = List.of(args);
        if (args[0].equals("list")) {
            for (String jar : all.subList(1, args.length)) list(jar);
        } else {
            StoredKeys.install();
            run(Path.of(args[1]), load(args[2]), all.subList(3, args.length));
        }
        // A failed test may leave threads running.
        Runtime.getRuntime().halt(0);
    }

    private static Class<?> load(String name) throws ClassNotFoundException {
        return Class.forName(name, false, Runner.class.getClassLoader());
    }

    private static void list(String jar) throws Exception {
        try (ZipFile zip = new ZipFile(jar)) {
            for (var entry : Collections.list(zip.entries())) {
                if (!entry.getName().matches("[^$]*Test[^$/]*\\.class")) continue;
                Class<?> type = load(entry.getName().replace(".class", "").replace('/', '.'));
                if (Modifier.isAbstract(type.getModifiers())) continue;
                clusterMethods(type).stream().map(Method::getName).distinct()
                    .forEach(method -> System.out.println(jar + "\t" + type.getName() + "\t" + method));
            }
        }
    }

    private static List<Method> clusterMethods(Class<?> type) throws IOException {
        StringBuilder code = new StringBuilder();
        for (Class<?> c = type; c != null && c != Object.class; c = c.getSuperclass()) {
            try (var file = c.getResourceAsStream("/" + c.getName().replace('.', '/') + ".class")) {
                code.append(new String(file.readAllBytes(), StandardCharsets.ISO_8859_1));
            }
        }
        // Beside @ClusterTest methods, the ordinary tests of a class are unit tests.
        boolean isAnnotated = code.indexOf("common/test/api/ClusterTe") >= 0;
        if (!isAnnotated && !HARNESS.matcher(code).find()) return List.of();
        return ReflectionSupport.findMethods(type,
            method -> isAnnotated ? isClusterTest(method) : AnnotationSupport.isAnnotated(method, Testable.class),
            HierarchyTraversalMode.TOP_DOWN);
    }

    private static boolean isClusterTest(Method method) {
        return Arrays.stream(method.getAnnotations())
            .anyMatch(annotation -> annotation.annotationType().getSimpleName().startsWith("ClusterTe"));
    }

    private static void run(Path folder, Class<?> type, List<String> methods) throws IOException {
        var selectors = clusterMethods(type).stream().filter(method -> methods.contains(method.getName()))
            .map(method -> DiscoverySelectors.selectMethod(type, method)).toList();
        var request = LauncherDiscoveryRequestBuilder.request().selectors(selectors)
            .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
            // Kafka's tests read their group protocol from their display name.
            .configurationParameter("junit.jupiter.params.displayname.default", "{displayName}.{argumentsWithNames}")
            .configurationParameter("junit.jupiter.execution.timeout.default", "300s");
        LauncherFactory.create().execute(request.build(), new Runner(folder, methods));
    }

    /** Returns null for a class and for the engine. */
    private static String methodOf(TestIdentifier test) {
        return test.getSource().orElse(null) instanceof MethodSource source ? source.getMethodName() : null;
    }

    private static boolean isVariant(TestIdentifier test) {
        return test.getUniqueIdObject().getLastSegment().getValue().startsWith("#");
    }

    /** The order of the cluster types differs between runs, so each type has its own numbers. */
    private String nextVariant(TestIdentifier test) {
        if (!isVariant(test)) return "";
        String name = test.getDisplayName();
        String type = name.contains("Raft-Combined") ? "combined" : name.contains("Raft-Isolated") ? "isolated" : "";
        return "#" + type + variantCounts.merge(methodOf(test) + type, 1, Integer::sum);
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        startedMs = System.currentTimeMillis();
        variant = nextVariant(test);
        if (methodOf(test) != null && !test.isTest()) return;
        Path log = folder.resolve(test.isTest() ? methodOf(test) + variant + ".log" : "class.log");
        try {
            Files.writeString(log, test.getDisplayName() + "\n");
            System.setErr(new PrintStream(Files.newOutputStream(log, StandardOpenOption.APPEND), true));
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        System.setProperty("conformance.log", log.toString());
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        variant = nextVariant(test);
        report(test, "disabled", reason);
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        Throwable error = result.getThrowable().orElse(null);
        if (error == null) {
            report(test, "pass", "");
            return;
        }
        error.printStackTrace();
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            // The stand-in lacks the methods that it cannot answer through the protocol.
            if (cause instanceof NoSuchMethodError) {
                report(test, "internals", cause.getMessage().replaceAll(".*?([\\w$]+\\.[\\w$]+)\\(.*", "$1"));
                return;
            }
        }
        boolean isAborted = result.getStatus() == TestExecutionResult.Status.ABORTED;
        report(test, isAborted ? "disabled" : "fail", error.toString());
    }

    private void report(TestIdentifier test, String outcome, String detail) {
        String method = methodOf(test);
        if (test.isTest() || !outcome.equals("pass")) {
            // What happens to a class applies to its methods that did not run.
            for (String name : method == null ? unreported : List.of(method)) {
                lines.add(String.format(Locale.ROOT, "%s\t%s\t%s\t%.1f\t%.600s", name, test.isTest() ? variant : "",
                    outcome, (System.currentTimeMillis() - startedMs) / 1e3, detail.replaceAll("[\\s\\p{Cntrl}]+", " ")));
            }
        }
        if (isVariant(test)) return;
        try {
            Files.write(folder.resolve("results.tsv"), lines, StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        lines.clear();
        unreported.remove(method);
    }
}
