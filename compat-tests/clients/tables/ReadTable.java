// Reads Iceberg tables with Iceberg's Java library. read_table.py describes requests and answers.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.math.BigDecimal;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.*;
import java.time.temporal.ChronoUnit;
import java.util.*;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.BaseTable;
import org.apache.iceberg.StaticTableOperations;
import org.apache.iceberg.Table;
import org.apache.iceberg.catalog.TableIdentifier;
import org.apache.iceberg.data.IcebergGenerics;
import org.apache.iceberg.data.Record;
import org.apache.iceberg.hadoop.HadoopTables;
import org.apache.iceberg.io.ResolvingFileIO;
import org.apache.iceberg.rest.RESTCatalog;
import org.apache.iceberg.shaded.com.fasterxml.jackson.databind.JsonNode;
import org.apache.iceberg.util.ByteBuffers;
import org.apache.iceberg.util.JsonUtil;
import org.apache.iceberg.util.SnapshotUtil;

public class ReadTable {
    static final Configuration HADOOP = new Configuration();

    public static void main(String[] arguments) throws Exception {
        System.setProperty("aws.disableEc2Metadata", "true");
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = input.readLine()) != null; ) {
            Object answer;
            try {
                answer = Map.of("rows", read(JsonUtil.mapper().readTree(line)));
            } catch (Exception error) {
                error.printStackTrace();
                answer = Map.of("error", error.toString());
            }
            System.out.write(JsonUtil.mapper().writeValueAsBytes(answer));
            System.out.println();
        }
        // The library's threads would keep the process alive.
        System.exit(0);
    }

    static List<Object> read(JsonNode request) throws Exception {
        var properties = properties(request);
        if (request.has("metadata") && !request.get("metadata").asText().endsWith(".json")) {
            return rows(new HadoopTables(HADOOP).load(request.get("metadata").asText()), request);
        }
        if (request.has("metadata")) {
            try (var files = new ResolvingFileIO()) {
                files.setConf(HADOOP);
                files.initialize(properties);
                var operations = new StaticTableOperations(request.get("metadata").asText(), files);
                return rows(new BaseTable(operations, "table"), request);
            }
        }
        try (var catalog = new RESTCatalog()) {
            properties.put("uri", request.get("catalog").asText());
            catalog.setConf(HADOOP);
            catalog.initialize("ottla", properties);
            var name = TableIdentifier.of("ottla", request.get("table").asText());
            var table = catalog.loadTable(name);
            if (!catalog.listTables(name.namespace()).contains(name) || !catalog.tableExists(name)) {
                throw new IllegalStateException("the catalog does not list the table");
            }
            return rows(table, request);
        }
    }

    static Map<String, String> properties(JsonNode request) {
        var properties = new HashMap<String, String>();
        if (request.has("s3")) {
            properties.put("s3.endpoint", request.at("/s3/0").asText());
            properties.put("s3.access-key-id", request.at("/s3/1").asText());
            properties.put("s3.secret-access-key", request.at("/s3/2").asText());
            properties.put("s3.path-style-access", "true");
            properties.put("client.region", "us-east-1");
        }
        if (request.has("token")) {
            properties.put("token", request.get("token").asText());
            properties.put("token-refresh-enabled", "false");
        }
        if (request.has("login")) {
            properties.put("rest.auth.type", "basic");
            properties.put("rest.auth.basic.username", request.at("/login/0").asText());
            properties.put("rest.auth.basic.password", request.at("/login/1").asText());
        }
        return properties;
    }

    static List<Object> rows(Table table, JsonNode request) throws Exception {
        var scan = IcebergGenerics.read(table);
        if (request.has("snapshot")) {
            long id = request.get("snapshot").asLong();
            scan = scan.useSnapshot(id).project(SnapshotUtil.schemaFor(table, id));
        }
        var rows = new ArrayList<>();
        try (var records = scan.build()) {
            records.forEach(record -> rows.add(plain(record)));
        }
        return rows;
    }

    static Object plain(Object value) {
        var fields = new LinkedHashMap<String, Object>();
        if (value instanceof Record record) {
            for (var field : record.struct().fields()) {
                fields.put(field.name(), plain(record.getField(field.name())));
            }
            // The reader appends the row's position if the file has deletes.
            fields.remove("_pos");
            return fields;
        }
        if (value instanceof Map<?, ?> map) {
            map.forEach((key, item) -> fields.put(String.valueOf(plain(key)), plain(item)));
            return fields;
        }
        if (value instanceof List<?> list) return list.stream().map(ReadTable::plain).toList();
        if (value instanceof ByteBuffer bytes) return plain(ByteBuffers.toByteArray(bytes));
        if (value instanceof byte[] bytes) return HexFormat.of().formatHex(bytes);
        if (value instanceof BigDecimal number) return number.toPlainString();
        if (value instanceof LocalDate day) return day.toEpochDay();
        if (value instanceof LocalTime time) return time.toNanoOfDay() / 1000;
        if (value instanceof LocalDateTime time) return plain(time.atOffset(ZoneOffset.UTC));
        if (value instanceof OffsetDateTime time) {
            return ChronoUnit.MICROS.between(Instant.EPOCH, time.toInstant());
        }
        return value;
    }
}
