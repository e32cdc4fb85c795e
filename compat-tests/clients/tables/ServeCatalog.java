// Serves a catalog of Iceberg's Java library over REST, on loopback: ServeCatalog PORT
//
// The library decides every request, as in the catalogs that are built on it. This program adds the
// routes, the prefix `lake`, and tokens for the client `ottla`, each good for 20 requests.

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.util.Map;
import org.apache.iceberg.catalog.Namespace;
import org.apache.iceberg.catalog.TableIdentifier;
import org.apache.iceberg.exceptions.*;
import org.apache.iceberg.inmemory.InMemoryCatalog;
import org.apache.iceberg.rest.CatalogHandlers;
import org.apache.iceberg.rest.RESTCatalogProperties.SnapshotMode;
import org.apache.iceberg.rest.RESTSerializers;
import org.apache.iceberg.rest.requests.*;
import org.apache.iceberg.shaded.com.fasterxml.jackson.annotation.JsonAutoDetect.Visibility;
import org.apache.iceberg.shaded.com.fasterxml.jackson.annotation.PropertyAccessor;
import org.apache.iceberg.shaded.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.iceberg.shaded.com.fasterxml.jackson.databind.PropertyNamingStrategies;

public class ServeCatalog {
    static final InMemoryCatalog CATALOG = new InMemoryCatalog();
    static final ObjectMapper JSON = new ObjectMapper();
    static int token, uses;

    public static void main(String[] arguments) throws Exception {
        CATALOG.initialize("lake", Map.of());
        JSON.setVisibility(PropertyAccessor.FIELD, Visibility.ANY);
        JSON.setPropertyNamingStrategy(new PropertyNamingStrategies.KebabCaseStrategy());
        RESTSerializers.registerAll(JSON);
        var address = new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0]));
        var server = HttpServer.create(address, 0);
        server.createContext("/v1/", exchange -> {
            int status = 200;
            Object answer;
            try {
                answer = answer(exchange, new String(exchange.getRequestBody().readAllBytes()));
            } catch (Exception error) {
                status = statusOf(error);
                answer = Map.of("error", Map.of("message", error.toString()));
            }
            byte[] body = JSON.writeValueAsBytes(answer);
            exchange.sendResponseHeaders(status, body.length);
            exchange.getResponseBody().write(body);
            exchange.close();
        });
        server.start();
        // The test holds the other end of standard input.
        System.in.read();
        System.exit(0);
    }

    static Object answer(HttpExchange exchange, String body) throws Exception {
        String[] path = exchange.getRequestURI().getPath().substring(4).split("/");
        if (path[0].equals("oauth") && body.contains("client_id=ottla&client_secret=hush")) {
            return Map.of("access_token", "token-" + token, "token_type", "bearer");
        }
        String given = exchange.getRequestHeaders().getFirst("Authorization");
        if (!"Bearer of-the-test".equals(given)) {
            if (!("Bearer token-" + token).equals(given)) throw new NotAuthorizedException("token");
            token = ++uses / 20;
        }
        if (path[0].equals("config")) return Map.of("overrides", Map.of("prefix", "lake"));
        if (!path[0].equals("lake")) throw new BadRequestException("prefix");
        if (path.length == 2) {
            var request = JSON.readValue(body, CreateNamespaceRequest.class);
            return CatalogHandlers.createNamespace(CATALOG, request);
        }
        var namespace = Namespace.of(path[2]);
        if (path.length == 3) return CatalogHandlers.loadNamespace(CATALOG, namespace);
        if (path.length == 4) {
            var request = JSON.readValue(body, CreateTableRequest.class);
            return CatalogHandlers.createTable(CATALOG, namespace, request);
        }
        var table = TableIdentifier.of(namespace, path[4]);
        if (body.isEmpty()) return CatalogHandlers.loadTable(CATALOG, table, SnapshotMode.ALL);
        var request = JSON.readValue(body, UpdateTableRequest.class);
        return CatalogHandlers.updateTable(CATALOG, table, request);
    }

    static int statusOf(Exception error) {
        if (error instanceof NotAuthorizedException) return 401;
        if (error instanceof NoSuchTableException) return 404;
        if (error instanceof NoSuchNamespaceException) return 404;
        if (error instanceof AlreadyExistsException) return 409;
        return error instanceof CommitFailedException ? 409 : 400;
    }
}
