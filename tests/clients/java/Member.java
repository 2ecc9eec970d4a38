// A group member that uses the Java client. tests/cluster/members.rs describes its arguments and output.

import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Member implements ConsumerRebalanceListener {
    private static final Duration POLL = Duration.ofMillis(100);

    public static void main(String[] arguments) throws InterruptedException {
        Thread input = new Thread(() -> {
            try {
                System.in.readAllBytes();
            } catch (IOException error) {
                error.printStackTrace();
            }
        });
        input.setDaemon(true);
        input.start();
        String topic = arguments[1];
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", arguments[0], "group.id", topic,
                "key.deserializer", StringDeserializer.class, "value.deserializer", StringDeserializer.class));
        if (arguments[3].equals("share")) {
            share(settings, topic, input);
        } else {
            consume(settings, topic, arguments[3], input);
        }
    }

    private static void consume(Map<String, Object> settings, String topic, String protocol, Thread input) {
        settings.putAll(Map.of("group.protocol", protocol, "auto.offset.reset", "earliest", "auto.commit.interval.ms", 200));
        if (protocol.equals("classic")) {
            settings.put("heartbeat.interval.ms", 500);
        }
        try (var consumer = new KafkaConsumer<String, String>(settings)) {
            consumer.subscribe(List.of(topic), new Member());
            while (input.isAlive()) {
                consumer.poll(POLL).forEach(record -> print("reads", record.partition(), record.offset()));
            }
        }
    }

    private static void share(Map<String, Object> settings, String topic, Thread input) throws InterruptedException {
        settings.putAll(Map.of("share.acknowledgement.mode", "explicit", "max.poll.records", 10));
        try (var consumer = new KafkaShareConsumer<String, String>(settings)) {
            consumer.subscribe(List.of(topic));
            while (input.isAlive()) {
                var records = consumer.poll(POLL);
                for (var record : records) {
                    print("reads", record.partition(), record.offset());
                    Thread.sleep(15);
                    consumer.acknowledge(record, record.value().equals("poison") ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT);
                }
                var results = consumer.commitSync(Duration.ofSeconds(10));
                boolean isConfirmed = results.size() == records.partitions().size() && results.values().stream().allMatch(Optional::isEmpty);
                for (var record : records) {
                    if (isConfirmed && !record.value().equals("poison")) {
                        print("accepted", record.partition(), record.offset());
                    }
                }
            }
        }
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        partitions.forEach(partition -> print("gets", partition.partition(), microseconds()));
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        partitions.forEach(partition -> print("loses", partition.partition(), microseconds()));
    }

    private static long microseconds() {
        return ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
    }

    private static void print(String event, int partition, long number) {
        System.out.println(event + " " + partition + " " + number);
    }
}
