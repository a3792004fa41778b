// Sends records that compress extremely well, and prints how many failed and how many batches were split.
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

void main(String[] arguments) {
    Map<String, Object> settings = Map.of(
        "bootstrap.servers", arguments[0],
        "compression.type", "zstd",
        "batch.size", 131072,
        "linger.ms", 60000,
        "delivery.timeout.ms", 600000);
    byte[] value = "{\"state\":\"ok\"},".repeat(700).getBytes();
    AtomicInteger failed = new AtomicInteger();
    try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
        for (int left = Integer.parseInt(arguments[2]); left > 0; left--) {
            producer.send(new ProducerRecord<>(arguments[1], value), (_, error) -> {
                if (error != null) {
                    failed.incrementAndGet();
                }
            });
        }
        producer.flush();
        producer.metrics().forEach((name, metric) -> {
            if (name.name().equals("batch-split-total")) {
                IO.println(failed + " " + Math.round((Double) metric.metricValue()));
            }
        });
    }
}
