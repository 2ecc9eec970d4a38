import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Prints the committed values of partition 0 until it is killed. Usage: Follow BOOTSTRAP TOPIC [TIMESTAMP] */
public class Follow {
    public static void main(String[] arguments) {
        Map<String, Object> settings =
            Map.of("bootstrap.servers", arguments[0], "isolation.level", "read_committed", "auto.offset.reset", "none");
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        var partition = new TopicPartition(arguments[1], 0);
        consumer.assign(List.of(partition));
        if (arguments.length > 2) {
            var found = consumer.offsetsForTimes(Map.of(partition, Long.parseLong(arguments[2])));
            consumer.seek(partition, found.get(partition).offset());
        } else {
            consumer.seekToBeginning(List.of(partition));
        }
        while (true) {
            consumer.poll(Duration.ofSeconds(1)).forEach(record -> System.out.println(record.value()));
        }
    }
}
