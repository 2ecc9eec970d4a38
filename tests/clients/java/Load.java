// Two producers and a group member that use the Java client. tests/cluster/in_place/load.rs describes the arguments and output.

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Load {
    private static final int PARTITIONS = 3;
    private static final int ABORT_EVERY = 4;
    private static final Duration PAUSE = Duration.ofMillis(100);

    private static final Set<Entry> WRITTEN = ConcurrentHashMap.newKeySet();
    private static volatile boolean isProducing = true;
    private static volatile boolean hasProduced;

    private record Entry(String topic, int partition, long offset, String value) {
        void print(String event) {
            System.out.println(event + " " + topic + " " + partition + " " + offset + " " + value
                    + " " + System.currentTimeMillis());
        }
    }

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        String bootstrap = arguments[0];
        var producers = List.of(new Thread(() -> produce(bootstrap, arguments[3])),
                new Thread(() -> transact(bootstrap, arguments[4])));
        producers.forEach(Thread::start);
        new Thread(() -> consume(bootstrap, arguments[1], arguments[2], List.of(arguments[3], arguments[4]))).start();
        System.in.readAllBytes();
        isProducing = false;
        for (Thread producer : producers) {
            producer.join();
        }
        hasProduced = true;
    }

    private static void produce(String bootstrap, String topic) {
        try (var producer = producer(Map.of("bootstrap.servers", bootstrap, "enable.idempotence", true))) {
            for (int number = 1; isProducing; number++) {
                send(producer, topic, number, Load::acknowledge);
                LockSupport.parkNanos(PAUSE.toNanos());
            }
        }
    }

    private static void transact(String bootstrap, String topic) {
        try (var producer = producer(Map.of("bootstrap.servers", bootstrap, "transactional.id", topic))) {
            producer.initTransactions();
            for (int number = 1; isProducing; number++) {
                List<Entry> sent = new ArrayList<>();
                producer.beginTransaction();
                send(producer, topic, number, sent::add);
                producer.flush();
                if (number % ABORT_EVERY == 0) {
                    producer.abortTransaction();
                } else {
                    producer.commitTransaction();
                    sent.forEach(Load::acknowledge);
                    LockSupport.parkNanos(PAUSE.toNanos());
                }
            }
        }
    }

    private static void consume(String bootstrap, String group, String protocol, List<String> topics) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "group.id", group, "group.protocol", protocol,
                "auto.offset.reset", "earliest", "enable.auto.commit", false, "isolation.level", "read_committed");
        Set<Entry> read = new HashSet<>();
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(topics);
            while (!hasProduced || !read.containsAll(WRITTEN)) {
                List<Entry> polled = new ArrayList<>();
                consumer.poll(PAUSE).forEach(it -> polled.add(new Entry(it.topic(), it.partition(), it.offset(), it.value())));
                polled.forEach(entry -> entry.print("read"));
                read.addAll(polled);
                try {
                    consumer.commitSync();
                    polled.forEach(entry -> entry.print("committed"));
                } catch (CommitFailedException | RebalanceInProgressException error) {
                    System.err.println("offset commit failed: " + error);
                }
                LockSupport.parkNanos(PAUSE.toNanos());
            }
        }
    }

    private static KafkaProducer<String, String> producer(Map<String, Object> settings) {
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    private static void send(KafkaProducer<String, String> producer, String topic, int number, Consumer<Entry> onDelivery) {
        String value = Integer.toString(number);
        for (int partition = 0; partition < PARTITIONS; partition++) {
            producer.send(new ProducerRecord<>(topic, partition, null, value), (stored, error) -> {
                if (error != null) {
                    fail(error);
                }
                onDelivery.accept(new Entry(topic, stored.partition(), stored.offset(), value));
            });
        }
    }

    private static void acknowledge(Entry entry) {
        WRITTEN.add(entry);
        entry.print("written");
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
