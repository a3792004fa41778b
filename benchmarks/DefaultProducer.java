// A Java producer with default settings, for `DefaultProducer` in java.py. Sends keyed records of 1,000 bytes.
//
// Reads lines of "ADDRESS TOPIC RECORDS_PER_SECOND SECONDS MAX_RECORDS", where a rate of 0 is unlimited, and prints
// "done RECORDS SECONDS" after each. For a paced load the line continues with "P50_MS P99_MS", and then with the p99
// of each whole second.
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringSerializer;

final byte[] VALUE = new byte[1000];
volatile Exception failure;

String run(KafkaProducer<String, byte[]> producer, String topic, int rate, double seconds, int maxRecords)
        throws Exception {
    producer.send(new ProducerRecord<>(topic, VALUE)).get();
    long[] latencies = new long[rate > 0 ? maxRecords : 0];
    long started = System.nanoTime();
    int count = 0;
    while (count < maxRecords && System.nanoTime() - started < seconds * 1e9) {
        int number = count++;
        if (rate > 0) LockSupport.parkNanos(started + (long) (number * 1e9 / rate) - System.nanoTime());
        long sent = System.nanoTime();
        producer.send(new ProducerRecord<>(topic, Integer.toString(number), VALUE), (_, error) -> {
            if (error != null) failure = error;
            if (rate > 0) latencies[number] = System.nanoTime() - sent;
        });
    }
    producer.flush();
    double elapsed = (System.nanoTime() - started) / 1e9;
    if (failure != null) throw failure;
    String result = count + " " + elapsed;
    if (rate > 0) {
        result += " " + percentileMs(latencies, 0, count, 50) + " " + percentileMs(latencies, 0, count, 99);
        for (int first = 0; first + rate <= count; first += rate) {
            result += " " + percentileMs(latencies, first, first + rate, 99);
        }
    }
    return result;
}

double percentileMs(long[] latencies, int first, int end, int percent) {
    long[] sorted = Arrays.copyOfRange(latencies, first, end);
    Arrays.sort(sorted);
    return sorted[sorted.length * percent / 100] / 1e6;
}

void main() throws Exception {
    new Random(0).nextBytes(VALUE);
    for (String line; (line = IO.readln()) != null; ) {
        String[] words = line.split(" ");
        Map<String, Object> settings = Map.of("bootstrap.servers", words[0]);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new ByteArraySerializer())) {
            int rate = Integer.parseInt(words[2]), maxRecords = Integer.parseInt(words[4]);
            IO.println("done " + run(producer, words[1], rate, Double.parseDouble(words[3]), maxRecords));
        }
    }
}
