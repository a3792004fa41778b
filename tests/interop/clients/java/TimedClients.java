// TimedClients ADDRESS CLIENT...: the Java form of tests/server/cluster/hosts/timed_clients.py.
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

final int PARTITIONS = 3;
final int PAUSE_MS = 100;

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
        } else if (settings.containsKey("transactional.id")) {
            new Thread(() -> transact(name, topic, settings)).start();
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
            Thread.sleep(PAUSE_MS);
        }
    } catch (InterruptedException _) {
        Thread.currentThread().interrupt();
    }
}

void transact(String name, String topic, Map<String, Object> settings) {
    var reading = Map.of("bootstrap.servers", settings.get("bootstrap.servers"), "group.id", name);
    ConsumerGroupMetadata group;
    try (var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer())) {
        group = consumer.groupMetadata();
    }
    for (long number = 0; ; ) {
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            for (; ; number++) {
                producer.beginTransaction();
                for (int partition = 0; partition < PARTITIONS; partition++) {
                    producer.send(new ProducerRecord<>(topic, partition, null, name));
                }
                producer.sendOffsetsToTransaction(Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(number)), group);
                producer.commitTransaction();
                for (int partition = 0; partition < PARTITIONS; partition++) {
                    report(name, partition, number);
                }
                Thread.sleep(PARTITIONS * PAUSE_MS);
            }
        } catch (KafkaException error) {
            IO.println(name + " starts again after " + error);
        } catch (InterruptedException _) {
            Thread.currentThread().interrupt();
            return;
        }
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
