// Hands out RSA keys that were generated once, in turn. Generating them takes most of the time of a TLS test.
package conformance;

import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyPair;
import java.security.KeyPairGenerator;
import java.security.KeyPairGeneratorSpi;
import java.security.Provider;
import java.security.SecureRandom;
import java.security.Security;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;

public final class StoredKeys extends KeyPairGeneratorSpi {
    private static final int BITS = 2048;
    /** No case needs this many different keys. */
    private static final int COUNT = 40;
    private static final AtomicInteger NEXT = new AtomicInteger();
    private static KeyPair[] keys;

    /** Writes the keys into the folder of the runner's classes, which is the only argument. */
    public static void main(String[] args) throws Exception {
        var generator = KeyPairGenerator.getInstance("RSA");
        generator.initialize(BITS);
        try (var file = new ObjectOutputStream(Files.newOutputStream(Path.of(args[0], "keys")))) {
            file.writeObject(Stream.generate(generator::generateKeyPair).limit(COUNT).toArray(KeyPair[]::new));
        }
    }

    static void install() throws Exception {
        try (var file = new ObjectInputStream(StoredKeys.class.getResourceAsStream("/keys"))) {
            keys = (KeyPair[]) file.readObject();
        }
        Provider provider = new Provider("StoredKeys", "1", "RSA keys for tests") { };
        provider.put("KeyPairGenerator.RSA", StoredKeys.class.getName());
        Security.insertProviderAt(provider, 1);
    }

    /** After an exception, Java asks the next provider. */
    @Override
    public void initialize(int bits, SecureRandom random) {
        if (bits != BITS) throw new UnsupportedOperationException();
    }

    @Override
    public KeyPair generateKeyPair() {
        return keys[NEXT.getAndIncrement() % COUNT];
    }
}
