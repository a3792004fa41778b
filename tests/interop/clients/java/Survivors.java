// Clients that outlive a restore. Reads lines of "VERB NAME WORDS", and answers each with "ok" or "failed".
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

final Map<String, KafkaConsumer<String, String>> consumers = new HashMap<>();
final Map<String, KafkaProducer<String, String>> producers = new HashMap<>();

void main(String[] arguments) {
    for (String line; (line = IO.readln()) != null; ) {
        try {
            IO.println("ok " + String.join(" ", run(arguments[0], line.split(" "))));
        } catch (Exception error) {
            IO.println("failed " + error);
        }
    }
    System.exit(0);
}

List<String> run(String address, String[] words) throws Exception {
    String name = words[1];
    List<String> values = new ArrayList<>();
    switch (words[0]) {
        case "consumer" -> consumers.put(name, consumer(address, name, words[2], words[3]));
        case "poll" -> consumers.get(name).poll(Duration.ofMillis(50)).forEach(one -> values.add(one.value()));
        case "commit" -> consumers.get(name).commitSync();
        case "producer" -> producers.put(name, producer(address, name, words[2].equals("transactional")));
        case "send" -> producers.get(name).send(new ProducerRecord<>(words[2], name)).get();
        case "end" -> producers.get(name).commitTransaction();
        default -> throw new AssertionError(words[0]);
    }
    return values;
}

KafkaConsumer<String, String> consumer(String address, String group, String mode, String topic) {
    Map<String, Object> settings = Map.of(
        "bootstrap.servers", address,
        "group.id", group,
        "group.protocol", mode.equals("consumer") ? mode : "classic",
        "enable.auto.commit", false,
        "auto.offset.reset", "earliest");
    var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    if (mode.equals("assign")) {
        consumer.assign(List.of(new TopicPartition(topic, 0)));
    } else {
        consumer.subscribe(List.of(topic));
    }
    return consumer;
}

KafkaProducer<String, String> producer(String address, String name, boolean isTransactional) {
    Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", address));
    if (isTransactional) {
        settings.putAll(Map.of("transactional.id", name, "transaction.timeout.ms", 600_000));
    }
    var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    if (isTransactional) {
        producer.initTransactions();
        producer.beginTransaction();
    }
    return producer;
}
