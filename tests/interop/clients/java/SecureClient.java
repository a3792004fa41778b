// SecureClient TOPIC COUNT < client.properties: produces COUNT records, 0.1 s apart, and prints the first.
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

void main(String[] args) throws Exception {
    Properties properties = new Properties();
    properties.load(System.in);
    try (var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer())) {
        for (int i = 0; i < Integer.parseInt(args[1]); i++) {
            producer.send(new ProducerRecord<>(args[0], "hello")).get();
            Thread.sleep(100);
        }
    }
    try (var consumer = new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer())) {
        TopicPartition partition = new TopicPartition(args[0], 0);
        consumer.assign(List.of(partition));
        consumer.seek(partition, 0);
        IO.println(consumer.poll(Duration.ofSeconds(30)).iterator().next().value());
    }
}
