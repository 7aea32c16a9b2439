// A member of a share group: ShareWorker BOOTSTRAP NAME DELIVERIES MODE. The topic and the group are both called NAME.
//
// Renews each record's lock once, and then acknowledges it as its value says. Prints "offset delivery-count" for each delivery.

import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

public final class ShareWorker {
    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", arguments[0],
            "group.id", arguments[1],
            "share.acknowledgement.mode", "explicit",
            "share.acquire.mode", arguments[3],
            "fetch.max.wait.ms", 100,
            "max.poll.records", 7);
        int left = Integer.parseInt(arguments[2]);
        Set<Long> renewed = new HashSet<>();
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments[1]));
            while (left > 0) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    if (renewed.add(record.offset())) {
                        consumer.acknowledge(record, AcknowledgeType.RENEW);  // a later poll returns it again
                        continue;
                    }
                    System.out.println(record.offset() + " " + record.deliveryCount().orElseThrow());
                    consumer.acknowledge(record, AcknowledgeType.valueOf(record.value()));
                    left--;
                }
                for (var error : consumer.commitSync().values()) {
                    if (error.isPresent()) {
                        throw error.get();
                    }
                }
            }
        }
    }
}
