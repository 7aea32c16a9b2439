import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.*;
import java.math.BigDecimal;
import java.nio.charset.StandardCharsets;
import java.util.*;
import org.apache.kafka.connect.connector.ConnectRecord;
import org.apache.kafka.connect.data.*;
import org.apache.kafka.connect.header.ConnectHeaders;
import org.apache.kafka.connect.header.Header;
import org.apache.kafka.connect.json.JsonConverter;
import org.apache.kafka.connect.sink.SinkRecord;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.storage.SimpleHeaderConverter;
import org.apache.kafka.connect.transforms.Transformation;
import org.apache.kafka.connect.transforms.predicates.Predicate;

/** Each line of the input is a transform or predicate with records; each line of the output says what became of them. */
@SuppressWarnings({"rawtypes", "unchecked"})
public class TransformRecords {
    static final ObjectMapper JSON = new ObjectMapper();
    static final JsonConverter CONVERTER = new JsonConverter();
    static final SimpleHeaderConverter HEADERS = new SimpleHeaderConverter();

    public static void main(String[] arguments) throws Exception {
        TimeZone.setDefault(TimeZone.getTimeZone("UTC"));
        Locale.setDefault(Locale.US);
        CONVERTER.configure(Map.of("replace.null.with.default", "false"), false);
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var output = new PrintStream(new BufferedOutputStream(System.out), false, StandardCharsets.UTF_8);
        for (String line; (line = input.readLine()) != null; ) {
            output.println(JSON.writeValueAsString(run(JSON.readTree(line))));
        }
        output.flush();
    }

    static Object run(JsonNode test) throws Exception {
        Object plugin = Class.forName(test.get("type").asText()).getConstructor().newInstance();
        try {
            ((org.apache.kafka.common.Configurable) plugin).configure(JSON.convertValue(test.get("settings"), Map.class));
        } catch (RuntimeException error) {
            return Map.of("invalid", error.toString());
        }
        List<Object> results = new ArrayList<>();
        for (JsonNode given : test.get("records")) {
            ConnectRecord record = record(given);
            try {
                results.add(plugin instanceof Predicate predicate
                    ? predicate.test(record) : shown(((Transformation) plugin).apply(record)));
            } catch (RuntimeException error) {
                results.add(Map.of("error", error.toString()));
            }
        }
        return results;
    }

    static ConnectRecord record(JsonNode given) {
        SchemaAndValue key = read(given.get("key")), value = read(given.get("value"));
        var headers = new ConnectHeaders();
        for (JsonNode header : given.get("headers")) {
            String text = header.get(1).asText();
            headers.add(header.get(0).asText(), text.startsWith("[") ? Values.convertToList(null, text) : text, null);
        }
        String topic = given.get("topic").asText();
        Long time = given.get("timestamp").isNull() ? null : given.get("timestamp").asLong();
        Integer partition = given.get("partition").isNull() ? null : given.get("partition").asInt();
        if (given.get("offset").isNull()) {
            return new SourceRecord(
                null, null, topic, partition, key.schema(), key.value(), value.schema(), value.value(), time, headers);
        }
        long offset = given.get("offset").asLong();
        return new SinkRecord(
            topic, partition, key.schema(), key.value(), value.schema(), value.value(), offset, time, null, headers);
    }

    static SchemaAndValue read(JsonNode text) {
        return CONVERTER.toConnectData("", text.isNull() ? null : text.asText().getBytes(StandardCharsets.UTF_8));
    }

    static Object shown(ConnectRecord record) {
        if (record == null) {
            return null;
        }
        Map<String, Object> shown = new HashMap<>();
        try {
            if (record.keySchema() != null) CONVERTER.fromConnectData("", record.keySchema(), record.key());
            if (record.valueSchema() != null) CONVERTER.fromConnectData("", record.valueSchema(), record.value());
        } catch (RuntimeException error) {
            return Map.of("unwritable", error.toString());
        }
        shown.put("topic", record.topic());
        shown.put("partition", record.kafkaPartition());
        shown.put("timestamp", record.timestamp());
        shown.put("key", plain(record.key()));
        shown.put("value", plain(record.value()));
        shown.put("key_schema", CONVERTER.asJsonSchema(record.keySchema()));
        shown.put("value_schema", CONVERTER.asJsonSchema(record.valueSchema()));
        List<Object> headers = new ArrayList<>();
        for (Header header : record.headers()) {
            byte[] value = HEADERS.fromConnectHeader("", header.key(), header.schema(), header.value());
            headers.add(Arrays.asList(header.key(), value == null ? null : new String(value, StandardCharsets.UTF_8)));
        }
        shown.put("headers", headers);
        return shown;
    }

    /** What JSON has no type for is tagged. */
    static Object plain(Object value) {
        Map<String, Object> fields = new HashMap<>();
        if (value instanceof Struct struct) {
            struct.schema().fields().forEach(each -> fields.put(each.name(), plain(struct.getWithoutDefault(each.name()))));
            return fields;
        }
        if (value instanceof Map<?, ?> map) {
            map.forEach((name, each) -> fields.put(name.toString(), plain(each)));
            return fields;
        }
        if (value instanceof List<?> list) return list.stream().map(TransformRecords::plain).toList();
        if (value instanceof java.util.Date date) return Map.of("$millis", date.getTime());
        if (value instanceof BigDecimal decimal) return Map.of("$decimal", decimal.toString());
        if (value instanceof byte[] bytes) return Map.of("$bytes", HexFormat.of().formatHex(bytes));
        if (value instanceof Float number) return Map.of("$float", Double.toString(number));
        if (value instanceof Double number) return Map.of("$double", number.toString());
        return value;
    }
}
