// TimedClients ADDRESS CLIENT...: the Java form of tests/cluster/hosts/timed_clients.py.
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

final int PARTITIONS = 3;

void main(String[] arguments) {
    for (String client : List.of(arguments).subList(1, arguments.length)) {
        List<String> words = List.of(client.split(" "));
        String name = words.get(0), topic = words.get(1);
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", arguments[0]));
        for (String setting : words.subList(2, words.size())) {
            settings.put(setting.split("=")[0], setting.split("=")[1]);
        }
        if (settings.containsKey("group.id")) {
            new Thread(() -> consume(name, topic, settings)).start();
        } else {
            new Thread(() -> produce(name, topic, settings)).start();
        }
    }
}

void produce(String name, String topic, Map<String, Object> settings) {
    try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
        for (int number = 0; ; number++) {
            producer.send(new ProducerRecord<>(topic, number % PARTITIONS, null, name), (metadata, error) -> {
                if (error == null) {
                    report(name, metadata.partition(), metadata.offset());
                }
            });
            Thread.sleep(300);
        }
    } catch (InterruptedException _) {
        Thread.currentThread().interrupt();
    }
}

void consume(String name, String topic, Map<String, Object> settings) {
    try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
        consumer.subscribe(List.of(topic));
        while (true) {
            consumer.poll(Duration.ofSeconds(1)).forEach(one -> report(name, one.partition(), one.offset()));
        }
    }
}

void report(String name, int partition, long offset) {
    IO.println(name + " " + partition + " " + offset + " " + System.currentTimeMillis());
}
