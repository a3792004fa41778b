// Failover ADDRESS PROTOCOL: sends each line of stdin in a transaction, then consumes, commits and prints it.
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

void main(String[] arguments) throws Exception {
    try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", arguments[0]))) {
        admin.createTopics(List.of(new NewTopic("t", 3, (short) 3))).all().get();
    }
    Map<String, Object> writing = Map.of("bootstrap.servers", arguments[0], "transactional.id", "tx");
    Map<String, Object> reading = Map.of("bootstrap.servers", arguments[0], "group.protocol", arguments[1],
        "group.id", "g", "auto.offset.reset", "earliest", "isolation.level", "read_committed");
    try (var producer = new KafkaProducer<>(writing, new StringSerializer(), new StringSerializer());
         var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer())) {
        producer.initTransactions();
        consumer.subscribe(List.of("t"));
        for (String line; (line = IO.readln()) != null; ) {
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("t", 0, null, line));
            producer.commitTransaction();
            ConsumerRecords<String, String> records;
            do {
                records = consumer.poll(Duration.ofMillis(100));
            } while (records.isEmpty());
            consumer.commitSync();
            records.forEach(record -> IO.println("received " + record.value()));
        }
    }
}
