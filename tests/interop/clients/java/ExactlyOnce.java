// ExactlyOnce ADDRESS NAME STATE_FOLDER: copies NAME-in to NAME-out, with Kafka Streams if NAME is "streams".
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

void main(String[] arguments) {
    String name = arguments[1];
    Properties settings = new Properties();
    settings.putAll(Map.of("bootstrap.servers", arguments[0], "group.instance.id", name, "auto.offset.reset", "earliest"));
    if (name.equals("streams")) {
        runStreams(settings, name, arguments[2]);
    } else {
        runLoop(settings, name);
    }
}

void runLoop(Properties settings, String name) {
    settings.putAll(Map.of(
        "transactional.id", name, "group.id", name, "isolation.level", "read_committed",
        "enable.auto.commit", false, "max.poll.records", 20, "fetch.max.wait.ms", 100));
    var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    producer.initTransactions();
    consumer.subscribe(List.of(name + "-in"));
    while (true) {
        var records = consumer.poll(Duration.ofSeconds(1));
        if (records.isEmpty()) {
            continue;
        }
        producer.beginTransaction();
        records.forEach(record -> producer.send(new ProducerRecord<>(name + "-out", record.value(), record.value())));
        producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
        producer.flush();
        if (Math.random() < 0.25) {
            producer.abortTransaction();
            records.partitions().forEach(partition -> consumer.seek(partition, records.records(partition).getFirst().offset()));
        } else {
            producer.commitTransaction();
        }
    }
}

/** Each value passes a repartition topic and a counting store, so that a duplicate in either changes the output. */
void runStreams(Properties settings, String name, String folder) {
    settings.putAll(Map.of(
        "application.id", name, "state.dir", folder, "processing.guarantee", "exactly_once_v2", "group.protocol", "classic",
        "default.key.serde", Serdes.StringSerde.class, "default.value.serde", Serdes.StringSerde.class));
    StreamsBuilder builder = new StreamsBuilder();
    builder.<String, String>stream(name + "-in")
        .groupBy((_, value) -> value)
        .count()
        .toStream()
        .mapValues((value, count) -> count == 1 ? value : value + " was counted twice")
        .to(name + "-out");
    new KafkaStreams(builder.build(), settings).start();
}
