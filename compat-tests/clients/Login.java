import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.errors.SaslAuthenticationException;

/**
 * As login.py, with the Java client: `java Login.java BOOTSTRAP`. The user of the first line also
 * gets a delegation token, which must open the door until it is ended.
 */
public class Login {
    static final String PACKAGE = "org.apache.kafka.common.security.";
    static String bootstrap;

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        var input = new String(System.in.readAllBytes());
        List<String[]> lines = input.lines().map(line -> line.split(" ")).toList();
        for (String[] line : lines) {
            System.out.println(ask(open(line[0], line[1], line[2], ""), Long.parseLong(line[3])));
        }
        try (Admin owner = open(lines.get(0)[0], lines.get(0)[1], lines.get(0)[2], "")) {
            var token = owner.createDelegationToken().delegationToken().get();
            String id = token.tokenInfo().tokenId();
            expect("in", id, token.hmacAsBase64String());
            expect("refused", id, "wrong");
            owner.expireDelegationToken(token.hmac()).expiryTimestamp().get();
            expect("refused", id, token.hmacAsBase64String());
        }
    }

    static void expect(String outcome, String id, String hmac) throws Exception {
        if (!ask(open("SCRAM-SHA-256", id, hmac, "tokenauth=true"), 0).equals(outcome)) {
            throw new AssertionError("the delegation token is not " + outcome);
        }
    }

    static Admin open(String mechanism, String user, String secret, String more) throws Exception {
        var settings = new Properties();
        settings.put("bootstrap.servers", bootstrap);
        settings.put("security.protocol", "SASL_PLAINTEXT");
        settings.put("sasl.mechanism", mechanism);
        String module = mechanism.equals("PLAIN") ? "plain.Plain" : "scram.Scram";
        if (mechanism.equals("OAUTHBEARER")) {
            module = "oauthbearer.OAuthBearer";
            Path file = Files.writeString(Files.createTempFile("token", ""), secret);
            file.toFile().deleteOnExit();
            System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", "file:" + file);
            settings.put("sasl.oauthbearer.token.endpoint.url", "file:" + file);
            settings.put(
                "sasl.login.callback.handler.class", PACKAGE + module + "LoginCallbackHandler");
        }
        String line = "%sLoginModule required username=\"%s\" password=\"%s\" %s;";
        settings.put("sasl.jaas.config", line.formatted(PACKAGE + module, user, secret, more));
        if (mechanism.equals("GSSAPI")) {
            line = "com.sun.security.auth.module.Krb5LoginModule required"
                + " useKeyTab=true principal=\"%s\" keyTab=\"%s\";";
            settings.put("sasl.jaas.config", line.formatted(user, secret));
            settings.put("sasl.kerberos.service.name", "kafka");
            settings.put("sasl.kerberos.min.time.before.relogin", "1000");
            settings.put("sasl.kerberos.ticket.renew.window.factor", "0.5");
        }
        return Admin.create(settings);
    }

    static String ask(Admin admin, long pauseMs) throws Exception {
        try (admin) {
            admin.listTopics().names().get();
            Thread.sleep(pauseMs);
            admin.listTopics().names().get();
            return "in";
        } catch (ExecutionException error) {
            return error.getCause() instanceof SaslAuthenticationException ? "refused" : "" + error;
        }
    }
}
