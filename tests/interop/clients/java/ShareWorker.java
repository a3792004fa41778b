// ShareWorker ADDRESS NAME COUNT [RECORD_LIMIT]: first acknowledges each record as its value says, then accepts it.
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

void main(String[] args) {
    Map<String, Object> config = new HashMap<>(
        Map.of("bootstrap.servers", args[0], "group.id", args[1], "share.acknowledgement.mode", "explicit"));
    if (args.length > 3) {
        config.putAll(Map.of("share.acquire.mode", "record_limit", "max.poll.records", args[3]));
    }
    var seen = new HashSet<Long>();
    try (var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
        consumer.subscribe(List.of(args[1]));
        for (int left = Integer.parseInt(args[2]); left > 0; ) {
            for (var record : consumer.poll(Duration.ofMillis(200))) {
                var type = seen.add(record.offset()) ? AcknowledgeType.valueOf(record.value()) : AcknowledgeType.ACCEPT;
                consumer.acknowledge(record, type);
                if (type == AcknowledgeType.ACCEPT || type == AcknowledgeType.REJECT) {
                    IO.println("finished " + record.value() + " " + record.deliveryCount().get());
                    left--;
                }
            }
            consumer.commitSync().values().forEach(error -> error.ifPresent(cause -> { throw cause; }));
        }
    }
}
