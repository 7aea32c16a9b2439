import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.Metric;
import org.apache.kafka.common.serialization.*;

/**
 * Runs the ordinary load for clients.py. The arguments are TOPIC PRODUCERS GROUPS VALUE_BYTES KEY=VALUE...
 * Each input line "SECONDS RECORDS_PER_SECOND" starts a run, whose result is a line of JSON.
 */
public class Clients {
    static final List<Producer<byte[], byte[]>> producers = new ArrayList<>();
    static final List<Metric> requestCounts = new ArrayList<>();
    static final BlockingQueue<Double> delays = new LinkedBlockingQueue<>();
    static final Random random = new Random(1);

    public static void main(String[] arguments) throws InterruptedException {
        String topic = arguments[0];
        int groups = Integer.parseInt(arguments[2]);
        int valueBytes = Integer.parseInt(arguments[3]);
        Map<String, Object> settings = new HashMap<>();
        for (String setting : Arrays.copyOfRange(arguments, 4, arguments.length)) {
            String[] pair = setting.split("=", 2);
            settings.put(pair[0], pair[1]);
        }
        for (int number = 0; number < Integer.parseInt(arguments[1]); number++) {
            var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
            producers.add(producer);
            countRequests(producer.metrics().values(), "producer-metrics");
        }
        settings.put("auto.offset.reset", "earliest");
        for (int number = 0; number < groups; number++) {
            settings.put("group.id", topic + "-" + number);
            startConsumer(settings, topic);
        }
        for (var input = new Scanner(System.in).useLocale(Locale.ROOT); input.hasNext(); ) {
            run(topic, groups, valueBytes, input.nextDouble(), input.nextInt());
        }
    }

    static void startConsumer(Map<String, Object> settings, String topic) {
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteBufferDeserializer());
        countRequests(consumer.metrics().values(), "consumer-metrics");
        consumer.subscribe(List.of(topic));
        var thread = new Thread(() -> {
            while (true) {
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    delays.add((System.nanoTime() - record.value().getLong()) / 1e9);
                }
            }
        });
        thread.setDaemon(true);
        thread.start();
    }

    static void run(String topic, int groups, int valueBytes, double seconds, int rate) throws InterruptedException {
        int records = (int) (seconds * rate);
        double requestsBefore = requests();
        long begun = System.nanoTime();
        for (int number = 0; number < records; number++) {
            LockSupport.parkNanos(begun + number * 1_000_000_000L / rate - System.nanoTime());
            byte[] key = new byte[8];
            random.nextBytes(key);
            byte[] value = ByteBuffer.allocate(valueBytes).putLong(System.nanoTime()).array();
            producers.get(number % producers.size()).send(new ProducerRecord<>(topic, key, value));
        }
        List<Double> consumed = new ArrayList<>();
        while (consumed.size() < records * groups) {
            consumed.add(Objects.requireNonNull(delays.poll(60, TimeUnit.SECONDS), "a record was not consumed"));
        }
        double requestRate = (requests() - requestsBefore) / seconds;
        System.out.println("{\"delays_s\": " + consumed + ", \"requests_per_second\": " + requestRate + "}");
    }

    static void countRequests(Collection<? extends Metric> metrics, String group) {
        requestCounts.add(metrics.stream()
            .filter(metric -> metric.metricName().group().equals(group))
            .filter(metric -> metric.metricName().name().equals("request-total"))
            .findAny()
            .orElseThrow());
    }

    static double requests() {
        return requestCounts.stream().mapToDouble(metric -> (Double) metric.metricValue()).sum();
    }
}
