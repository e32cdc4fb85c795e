// Accepts plaintext connections, and passes each to a SASL listener after it has logged in there.
package conformance;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import org.apache.kafka.common.utils.Utils;

final class LoginProxy {
    record Login(int port, int brokerPort, String user) { }

    private final ServerSocket listener;

    LoginProxy(Login login) throws IOException {
        listener = new ServerSocket(login.port(), 50, InetAddress.getLoopbackAddress());
        new Thread(() -> {
            try {
                while (true) {
                    Socket client = listener.accept();
                    new Thread(() -> serve(client, login)).start();
                }
            } catch (IOException closed) {
                // The node has stopped.
            }
        }).start();
    }

    void close() {
        Utils.closeQuietly(listener, "the proxy");
    }

    private static void serve(Socket client, Login login) {
        try (client; Socket broker = new Socket("localhost", login.brokerPort())) {
            Probe.logIn(broker, login.user());
            new Thread(() -> copy(broker, client)).start();
            copy(client, broker);
        } catch (IOException notListening) {
            // The client sees a closed connection.
        }
    }

    private static void copy(Socket from, Socket to) {
        try (to) {
            to.setTcpNoDelay(true);
            from.getInputStream().transferTo(to.getOutputStream());
        } catch (IOException closed) {
            // One side has disconnected, and the other is closed now.
        }
    }
}
