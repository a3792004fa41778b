// A Java producer with default settings, for defaults.py. Sends keyed records of 1,000 bytes.
//
// Reads lines of "ADDRESS TOPIC RECORDS_PER_SECOND SECONDS", where a rate of 0 is unlimited, and prints
// "done RECORDS SECONDS P50_MS P99_MS" after each.
import java.util.Arrays;
import java.util.Map;
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class DefaultProducer {
    private static final int MAX_RECORDS = 300_000;
    private static final byte[] VALUE = new byte[1000];
    private static volatile Exception failure;

    static String run(KafkaProducer<String, byte[]> producer, String topic, int rate, double seconds) throws Exception {
        producer.send(new ProducerRecord<>(topic, VALUE)).get();
        long[] latencies = new long[MAX_RECORDS];
        long started = System.nanoTime();
        int count = 0;
        while (count < MAX_RECORDS && System.nanoTime() - started < seconds * 1e9) {
            int number = count++;
            if (rate > 0) LockSupport.parkNanos(started + (long) (number * 1e9 / rate) - System.nanoTime());
            long sent = System.nanoTime();
            producer.send(new ProducerRecord<>(topic, Integer.toString(number), VALUE), (metadata, error) -> {
                if (error != null) failure = error;
                latencies[number] = System.nanoTime() - sent;
            });
        }
        producer.flush();
        double elapsed = (System.nanoTime() - started) / 1e9;
        if (failure != null) throw failure;
        Arrays.sort(latencies, 0, count);
        return count + " " + elapsed + " " + latencies[count / 2] / 1e6 + " " + latencies[count * 99 / 100] / 1e6;
    }

    public static void main(String[] arguments) throws Exception {
        new Random(0).nextBytes(VALUE);
        for (Scanner input = new Scanner(System.in); input.hasNextLine(); ) {
            String[] words = input.nextLine().split(" ");
            Map<String, Object> settings = Map.of("bootstrap.servers", words[0]);
            try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new ByteArraySerializer())) {
                System.out.println("done " + run(producer, words[1], Integer.parseInt(words[2]), Double.parseDouble(words[3])));
            }
        }
    }
}
