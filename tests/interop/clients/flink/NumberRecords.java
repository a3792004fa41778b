import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** NumberRecords ADDRESS: copies flink-in to flink-out exactly once, with a running count. The value "fail" fails the job once. */
public class NumberRecords extends RichMapFunction<String, String> {
    private static final AtomicBoolean hasFailed = new AtomicBoolean();

    @Override
    public String map(String value) throws Exception {
        if (value.equals("fail") && !hasFailed.getAndSet(true)) {
            IO.println("failing on purpose");
            Thread.sleep(2000); // lets the open transaction's records reach the broker
            throw new IllegalStateException("requested failure");
        }
        var count = getRuntimeContext().getState(new ValueStateDescriptor<>("count", Integer.class));
        count.update(count.value() == null ? 0 : count.value() + 1);
        return count.value() + " " + value;
    }

    static void main(String[] arguments) throws Exception {
        var settings = Configuration.fromMap(Map.of(
            "execution.checkpointing.interval", "1s",
            "restart-strategy.type", "fixed-delay",
            "restart-strategy.fixed-delay.attempts", "20"));
        for (var name : new String[] {
            "rest.address", "rest.bind-address", "jobmanager.rpc.address", "jobmanager.bind-host", "taskmanager.host", "taskmanager.bind-host"
        }) {
            settings.setString(name, "127.0.0.1");
        }
        var source = KafkaSource.<String>builder()
            .setBootstrapServers(arguments[0])
            .setTopics("flink-in")
            .setGroupId("flink")
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        var sink = KafkaSink.<String>builder()
            .setBootstrapServers(arguments[0])
            .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                .setTopic("flink-out").setValueSerializationSchema(new SimpleStringSchema()).build())
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("flink")
            .setProperty("transaction.timeout.ms", "600000") // Flink's default exceeds transaction.max.timeout.ms
            .build();
        var environment = StreamExecutionEnvironment.createLocalEnvironment(2, settings);
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "input")
            .keyBy(_ -> "all").map(new NumberRecords()).sinkTo(sink);
        environment.execute();
    }
}
