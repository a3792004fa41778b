// The Java client's loads for applications.py. Reads one command per line and prints "done COUNT" after each:
//
//   bulk|tail ADDRESS TOPIC PARTITIONS    open a load on a broker
//   run ADDRESS SECONDS                   apply it
//   close ADDRESS
import module java.base;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class JavaLoads {
    private final List<String> events;
    private final String topic;
    private final KafkaProducer<String, String> producer;
    private final KafkaConsumer<String, String> consumer;
    private volatile Exception failure;

    JavaLoads(List<String> events, boolean isTail, String address, String topic, int partitions) {
        this.events = events;
        this.topic = topic;
        Map<String, Object> settings = isTail
            ? Map.of("bootstrap.servers", address, "linger.ms", 0)
            : Map.of("bootstrap.servers", address, "compression.type", "lz4");
        producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        for (int partition = 0; partition < partitions; partition++) {
            producer.send(new ProducerRecord<>(topic, partition, null, "the first append is not measured"));
        }
        producer.flush();
        consumer = isTail
            ? new KafkaConsumer<>(Map.of("bootstrap.servers", address), new StringDeserializer(), new StringDeserializer())
            : null;
        if (isTail) {
            consumer.assign(IntStream.range(0, partitions).mapToObj(number -> new TopicPartition(topic, number)).toList());
            consumer.assignment().forEach(consumer::position);
        }
    }

    int run(double seconds) throws Exception {
        long deadline = System.nanoTime() + (long) (seconds * 1e9);
        int count = 0;
        do {
            var record = new ProducerRecord<>(topic, Integer.toString(count), events.get(count++ % events.size()));
            producer.send(record, (_, error) -> {
                if (error != null) failure = error;
            });
            if (consumer != null && consumer.poll(Duration.ofSeconds(60)).count() != 1) {
                throw new IllegalStateException("record " + count + " did not arrive");
            }
        } while (System.nanoTime() < deadline);
        producer.flush();
        if (failure != null) throw failure;
        return count;
    }

    void close() {
        producer.close();
        if (consumer != null) consumer.close();
    }

    static void main(String[] arguments) throws Exception {
        List<String> events = Files.readAllLines(Path.of(arguments[0]));
        Map<String, JavaLoads> loads = new HashMap<>();
        for (String line; (line = IO.readln()) != null; ) {
            String[] words = line.split(" ");
            int count = 0;
            switch (words[0]) {
                case "run" -> count = loads.get(words[1]).run(Double.parseDouble(words[2]));
                case "close" -> loads.remove(words[1]).close();
                default -> loads.put(
                    words[1], new JavaLoads(events, words[0].equals("tail"), words[1], words[2], Integer.parseInt(words[3])));
            }
            IO.println("done " + count);
        }
    }
}
