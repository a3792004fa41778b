// Counts words with Kafka Streams: WordCount ADDRESS LINES_TOPIC COUNTS_TOPIC APPLICATION_ID STATE_FOLDER [NAME=VALUE]...
// Prints a line for each state it comes to; runs until it is ended.
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;

final int OFTEN_MS = 200;

void main(String[] words) {
    String address = words[0];
    String lines = words[1];
    String counts = words[2];

    StreamsBuilder builder = new StreamsBuilder();
    builder.stream(lines, Consumed.with(Serdes.String(), Serdes.String()))
        .flatMapValues(line -> Arrays.asList(line.split(" ")))
        .groupBy((_, word) -> word, Grouped.with("words", Serdes.String(), Serdes.String()))
        .count(Materialized.as("counts"))
        .toStream()
        .to(counts, Produced.with(Serdes.String(), Serdes.Long()));

    Properties settings = settings(address, words[3], words[4]);
    Arrays.stream(words).skip(5).map(word -> word.split("=", 2)).forEach(pair -> settings.put(pair[0], pair[1]));
    KafkaStreams streams = new KafkaStreams(builder.build(), settings);
    streams.setStateListener((state, _) -> IO.println(state));
    Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
    streams.start();
}

Properties settings(String address, String applicationId, String folder) {
    Properties settings = new Properties();
    settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, address);
    settings.put(StreamsConfig.APPLICATION_ID_CONFIG, applicationId);
    settings.put(StreamsConfig.STATE_DIR_CONFIG, folder);
    settings.put(StreamsConfig.GROUP_PROTOCOL_CONFIG, "classic");
    settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.AT_LEAST_ONCE);
    settings.put(StreamsConfig.COMMIT_INTERVAL_MS_CONFIG, OFTEN_MS);
    settings.put(StreamsConfig.REPARTITION_PURGE_INTERVAL_MS_CONFIG, OFTEN_MS);
    settings.put(ConsumerConfig.AUTO_OFFSET_RESET_CONFIG, "earliest");
    settings.put(ConsumerConfig.SESSION_TIMEOUT_MS_CONFIG, 15 * OFTEN_MS);
    settings.put(ConsumerConfig.HEARTBEAT_INTERVAL_MS_CONFIG, OFTEN_MS);
    return settings;
}
