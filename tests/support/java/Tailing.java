// A consumer in a fetch session. Prints "PARTITION OFFSET" for the last record that each poll returns of a partition.
// Arguments: bootstrap servers, topic, number of partitions.

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

public final class Tailing {
    public static void main(String[] arguments) {
        // A frozen broker sends no error, so only these time-outs make a consumer look for another leader.
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", arguments[0],
                "auto.offset.reset", "earliest",
                "metadata.recovery.strategy", "none",
                "fetch.max.wait.ms", "300",
                "request.timeout.ms", "1000",
                "socket.connection.setup.timeout.ms", "1000",
                "socket.connection.setup.timeout.max.ms", "1000");
        List<TopicPartition> partitions = IntStream.range(0, Integer.parseInt(arguments[2]))
                .mapToObj(index -> new TopicPartition(arguments[1], index))
                .toList();
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(partitions);
            while (!System.out.checkError()) {
                var records = consumer.poll(Duration.ofSeconds(1));
                for (TopicPartition partition : records.partitions()) {
                    var received = records.records(partition);
                    System.out.println(partition.partition() + " " + received.get(received.size() - 1).offset());
                }
            }
        }
    }
}
