// Runs Kafka's own tools again and again in one JVM, because each start costs seconds.
//
// Each line on standard input is one call: the name that a tool has in `run`, and its arguments,
// separated by spaces; ` < FILE` at the end is its input. What the tool prints, on both of its
// outputs, comes back followed by a line with nothing but a dot. A call that would end the program
// ends only itself.

import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.FileInputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import org.apache.kafka.common.utils.internals.Exit;
import org.apache.kafka.tools.AclCommand;
import org.apache.kafka.tools.BrokerApiVersionsCommand;
import org.apache.kafka.tools.ConfigCommand;
import org.apache.kafka.tools.ConsoleProducer;
import org.apache.kafka.tools.DelegationTokenCommand;
import org.apache.kafka.tools.FeatureCommand;
import org.apache.kafka.tools.GetOffsetShell;
import org.apache.kafka.tools.GroupsCommand;
import org.apache.kafka.tools.MetadataQuorumCommand;
import org.apache.kafka.tools.ProducerPerformance;
import org.apache.kafka.tools.TopicCommand;
import org.apache.kafka.tools.consumer.ConsoleConsumer;
import org.apache.kafka.tools.consumer.ConsoleShareConsumer;
import org.apache.kafka.tools.consumer.group.ConsumerGroupCommand;
import org.apache.kafka.tools.consumer.group.ShareGroupCommand;
import org.apache.kafka.tools.reassign.ReassignPartitionsCommand;
import org.apache.kafka.tools.streams.StreamsGroupCommand;

public final class ToolScript {
    private static final class Ended extends RuntimeException {
        Ended(int code, String message) {
            super(code + (message == null ? "" : ": " + message), null, false, false);
        }
    }

    private ToolScript() { }

    private static void run(String tool, String[] arguments) throws Exception {
        switch (tool) {
            case "groups" -> ConsumerGroupCommand.main(arguments);
            case "console" -> ConsoleConsumer.main(arguments);
            case "all-groups" -> GroupsCommand.main(arguments);
            case "shares" -> ShareGroupCommand.main(arguments);
            case "share-console" -> ConsoleShareConsumer.main(arguments);
            case "configs" -> ConfigCommand.main(arguments);
            case "features" -> FeatureCommand.main(arguments);
            case "topics" -> TopicCommand.main(arguments);
            case "offsets" -> GetOffsetShell.main(arguments);
            case "versions" -> BrokerApiVersionsCommand.main(arguments);
            case "producer" -> ConsoleProducer.main(arguments);
            case "acls" -> AclCommand.main(arguments);
            case "tokens" -> DelegationTokenCommand.main(arguments);
            case "load" -> ProducerPerformance.main(arguments);
            case "quorum" -> MetadataQuorumCommand.main(arguments);
            case "reassign" -> ReassignPartitionsCommand.main(arguments);
            case "streams-groups" -> StreamsGroupCommand.main(arguments);
            case "request" -> JsonRequest.main(arguments);
            default -> throw new IllegalArgumentException(tool);
        }
    }

    private static String call(String line) throws Exception {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        PrintStream out = new PrintStream(bytes, true, StandardCharsets.UTF_8);
        PrintStream stdout = System.out;
        PrintStream stderr = System.err;
        System.setOut(out);
        System.setErr(out);
        try {
            String[] callAndInput = line.split(" < ");
            if (callAndInput.length > 1) {
                System.setIn(new FileInputStream(callAndInput[1]));
            }
            String[] words = callAndInput[0].split(" ");
            run(words[0], Arrays.copyOfRange(words, 1, words.length));
        } catch (RuntimeException ended) {
            out.println(ended);
        } finally {
            System.setOut(stdout);
            System.setErr(stderr);
        }
        return bytes.toString(StandardCharsets.UTF_8);
    }

    public static void main(String[] arguments) throws Exception {
        Exit.setExitProcedure((code, message) -> {
            throw new Ended(code, message);
        });
        InputStreamReader bytes = new InputStreamReader(System.in, StandardCharsets.UTF_8);
        BufferedReader lines = new BufferedReader(bytes);
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            System.out.print(call(line));
            System.out.println(".");
            System.out.flush();
        }
    }
}
