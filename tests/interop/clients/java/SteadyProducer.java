// SteadyProducer ADDRESS TOPIC: the Java form of the producers in tests/server/cluster/hosts/programs.py.
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

void main(String[] arguments) throws InterruptedException {
    Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0]);
    try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
        for (int next = 0; ; next++) {
            int number = next;
            long sentMs = System.currentTimeMillis();
            var record = new ProducerRecord<String, String>(arguments[1], number % 3, null, "%2000d".formatted(number));
            producer.send(record, (_, error) -> {
                if (error == null) {
                    IO.println("acked " + number + " " + sentMs + " " + System.currentTimeMillis());
                }
            });
            Thread.sleep(200);
        }
    }
}
