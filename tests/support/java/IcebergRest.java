// Serves a folder as a REST catalog, with the handlers of Java's Iceberg library. Arguments: the port and the folder.
import com.fasterxml.jackson.annotation.JsonAutoDetect;
import com.fasterxml.jackson.annotation.PropertyAccessor;
import com.fasterxml.jackson.databind.*;
import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.catalog.*;
import org.apache.iceberg.exceptions.*;
import org.apache.iceberg.hadoop.HadoopCatalog;
import org.apache.iceberg.rest.*;
import org.apache.iceberg.rest.requests.*;
import org.apache.iceberg.rest.responses.LoadTableResponse;

public class IcebergRest {
    static final ObjectMapper JSON = new ObjectMapper()
        .setVisibility(PropertyAccessor.FIELD, JsonAutoDetect.Visibility.ANY)
        .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES)
        .setPropertyNamingStrategy(PropertyNamingStrategies.KEBAB_CASE);

    public static void main(String[] arguments) throws Exception {
        RESTSerializers.registerAll(JSON);
        var catalog = new HadoopCatalog(new Configuration(), arguments[1]);
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])), 0);
        server.createContext("/v1", exchange -> {
            var status = 200;
            Object response;
            try {
                var path = exchange.getRequestURI().getPath().split("/");
                response = respond(catalog, path, exchange.getRequestBody().readAllBytes());
            } catch (Exception error) {
                var isMissing = error instanceof NoSuchTableException || error instanceof NoSuchNamespaceException;
                status = isMissing ? 404 : error instanceof CommitFailedException ? 409 : 400;
                response = Map.of("error", Map.of("message", error.toString(), "type", "Error", "code", status));
            }
            exchange.sendResponseHeaders(status, 0);
            JSON.writeValue(exchange.getResponseBody(), response);
        });
        server.start();
        System.out.println("ready");
    }

    static Object respond(HadoopCatalog catalog, String[] path, byte[] body) throws Exception {
        if (path[2].equals("config")) return Map.of("defaults", Map.of(), "overrides", Map.of());
        if (path.length == 3) return CatalogHandlers.createNamespace(catalog, JSON.readValue(body, CreateNamespaceRequest.class));
        var namespace = Namespace.of(path[3]);
        if (path.length == 4) return CatalogHandlers.loadNamespace(catalog, namespace);
        if (path.length == 5) return CatalogHandlers.createTable(catalog, namespace, JSON.readValue(body, CreateTableRequest.class));
        var name = TableIdentifier.of(namespace, path[5]);
        if (body.length > 0) return CatalogHandlers.updateTable(catalog, name, JSON.readValue(body, UpdateTableRequest.class));
        var table = (org.apache.iceberg.BaseTable) catalog.loadTable(name);
        return LoadTableResponse.builder().withTableMetadata(table.operations().current()).build();
    }
}
