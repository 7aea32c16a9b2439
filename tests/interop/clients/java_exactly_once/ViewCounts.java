// A Kafka Streams application with exactly-once processing: page views by user, in windows of ten seconds of their own time.
// PROGRAM BOOTSTRAP APPLICATION STATE_DIRECTORY; it reads JSON from "views" and writes to "counts". `bench/streams.py`
// measures it beside a stream program of Moldau. It ends on SIGTERM.

import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.ObjectReader;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serde;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.state.BuiltInDslStoreSuppliers.InMemoryDslStoreSuppliers;

public final class ViewCounts {
    public static final class View {
        public String user;
        public String page;
        public long at;
    }

    public static void main(String[] arguments) {
        Properties settings = new Properties();
        settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, arguments[0]);
        settings.put(StreamsConfig.APPLICATION_ID_CONFIG, arguments[1]);
        settings.put(StreamsConfig.STATE_DIR_CONFIG, arguments[2]);
        settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);
        settings.put(StreamsConfig.REPLICATION_FACTOR_CONFIG, 1);
        settings.put("auto.offset.reset", "earliest");
        // The state is small, and memory is faster than the default, RocksDB. The changelog keeps it safe.
        settings.put(StreamsConfig.DSL_STORE_SUPPLIERS_CLASS_CONFIG, InMemoryDslStoreSuppliers.class);
        settings.put(StreamsConfig.RECEIVE_BUFFER_CONFIG, -1);
        settings.put("batch.size", 131072);

        ObjectMapper mapper = new ObjectMapper().configure(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES, false);
        ObjectReader reader = mapper.readerFor(View.class);
        Serde<View> views = Serdes.serdeFrom((topic, view) -> null, (topic, data) -> {
            try {
                return reader.readValue(data);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        });
        StreamsBuilder builder = new StreamsBuilder();
        var byUser = builder.stream("views", Consumed.with(Serdes.String(), views).withTimestampExtractor((record, time) -> ((View) record.value()).at))
            .groupByKey(Grouped.with(Serdes.String(), views));
        var counts = byUser.windowedBy(TimeWindows.ofSizeWithNoGrace(Duration.ofSeconds(10)))
            .count()
            .toStream()
            .map((window, count) -> KeyValue.pair(window.key(), window.window().start() + " " + count));
        counts.to("counts", Produced.with(Serdes.String(), Serdes.String()));
        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }
}
