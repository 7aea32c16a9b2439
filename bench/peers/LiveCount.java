// The count of `bench/live` in Kafka Streams. It is exactly-once, and so commits every 100 ms by default.
// The arguments are BOOTSTRAP, APPLICATION, and the prefix of the topics.

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serde;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Materialized;

public final class LiveCount {
    public record Payment(String account, long amount) {}

    public record Sums(String account, long n, long amount) {}

    public static void main(String[] arguments) {
        Properties settings = new Properties();
        settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, arguments[0]);
        settings.put(StreamsConfig.APPLICATION_ID_CONFIG, arguments[1]);
        settings.put(StreamsConfig.STATE_DIR_CONFIG, System.getenv("XDG_STATE_HOME"));
        settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);

        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(arguments[2] + "payments", Consumed.with(Serdes.String(), json(Payment.class)))
            .groupByKey()
            .aggregate(
                () -> new Sums("", 0, 0),
                (account, payment, sums) -> new Sums(account, sums.n() + 1, sums.amount() + payment.amount()),
                Materialized.with(Serdes.String(), json(Sums.class)))
            .toStream()
            .to(arguments[2] + "by_account");
        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }

    private static <T> Serde<T> json(Class<T> type) {
        ObjectMapper mapper = new ObjectMapper();
        return Serdes.serdeFrom((topic, value) -> {
            try {
                return mapper.writeValueAsBytes(value);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }, (topic, data) -> {
            try {
                return data == null ? null : mapper.readValue(data, type);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        });
    }
}
