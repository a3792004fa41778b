// Starts the image with each of Testcontainers' three classes, and prints a record that has passed through each broker.
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

@SuppressWarnings("deprecation")
void main() throws Exception {
    try (var kafka = new KafkaContainer(DockerImageName.parse("ottla:8.0.0").asCompatibleSubstituteFor("apache/kafka"))) {
        kafka.start();
        roundTrip(kafka.getBootstrapServers(), "apache");
    }
    try (var kafka = new ConfluentKafkaContainer(DockerImageName.parse("ottla:8.0.0").asCompatibleSubstituteFor("confluentinc/cp-kafka"))) {
        kafka.start();
        roundTrip(kafka.getBootstrapServers(), "confluent");
    }
    try (var kafka = olderClass()) {
        kafka.start();
        roundTrip(kafka.getBootstrapServers(), "zookeeper");
    }
    try (var kafka = olderClass().withKraft()) {
        kafka.start();
        roundTrip(kafka.getBootstrapServers(), "kraft");
    }
}

@SuppressWarnings("deprecation")
org.testcontainers.containers.KafkaContainer olderClass() {
    return new org.testcontainers.containers.KafkaContainer(DockerImageName.parse("ottla:8.0.0").asCompatibleSubstituteFor("confluentinc/cp-kafka"));
}

void roundTrip(String address, String value) throws Exception {
    Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", address));
    try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
        producer.send(new ProducerRecord<>("notes", value)).get();
    }
    settings.putAll(Map.of("group.id", "readers", "auto.offset.reset", "earliest"));
    try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
        consumer.subscribe(List.of("notes"));
        IO.println(consumer.poll(Duration.ofSeconds(60)).iterator().next().value());
    }
}
