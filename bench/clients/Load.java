// Produces or consumes with Kafka's Java client. bench/src/load/client.rs describes the arguments and the output.

import java.time.Duration;
import java.util.*;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

class Load {
    /** Records that one producer sends together. */
    static final int BURST = 10;
    /** The size of the distinct values. It exceeds a batch, so that compression finds no repeated value. */
    static final int VALUES_BYTES = 4 << 20;
    /** The default of `buffer.memory`. All producers share it. */
    static final int BUFFER_BYTES = 32 << 20;
    static final int BUFFER_BYTES_MIN = 256 << 10;
    static final Duration TIMEOUT = Duration.ofSeconds(120);

    static final Map<String, Object> properties = new HashMap<>();
    static final List<Producer<byte[], byte[]>> producers = new ArrayList<>();
    static final List<byte[]> keys = new ArrayList<>(), values = new ArrayList<>();
    static final List<Double> latenciesMs = Collections.synchronizedList(new ArrayList<>());
    static String topic;
    static int rate;
    static volatile Exception failure;

    public static void main(String[] arguments) throws Exception {
        boolean consumes = arguments[0].equals("consume");
        topic = arguments[1];
        int[] numbers = Arrays.stream(arguments, 2, 7).mapToInt(Integer::parseInt).toArray();
        int records = numbers[0];
        rate = numbers[4];
        Arrays.stream(arguments).skip(7).map(it -> it.split("=", 2)).forEach(it -> properties.put(it[0], it[1]));
        if (!consumes) startProducers(numbers[1], numbers[2], numbers[3]);
        if (consumes) consume(records / 3); else produce(records / 3);
        System.out.println("ready");
        System.in.readAllBytes();
        latenciesMs.clear();
        long started = System.nanoTime();
        if (consumes) consume(records); else produce(records);
        System.out.print("result " + (System.nanoTime() - started) / 1e9);
        Collections.sort(latenciesMs);
        for (double share : new double[] {0.5, 0.99, 0.999}) {
            System.out.print(" " + (rate == 0 ? 0 : latenciesMs.get((int) (latenciesMs.size() * share))));
        }
        System.out.println();
    }

    static void startProducers(int recordBytes, int count, int keyCount) {
        Random random = new Random();
        while (values.isEmpty() || values.size() * values.get(0).length < VALUES_BYTES) {
            byte[] value = new byte[recordBytes];
            for (int index = 0; index < recordBytes; index++) value[index] = (byte) ('A' + random.nextInt(26));
            values.add(value);
        }
        while (keys.size() < keyCount) keys.add(String.format("truck-%05d", keys.size()).getBytes());
        if (keys.isEmpty()) keys.add(null);
        properties.put("buffer.memory", Math.max(BUFFER_BYTES / count, BUFFER_BYTES_MIN));
        while (producers.size() < count) {
            producers.add(new KafkaProducer<>(properties, new ByteArraySerializer(), new ByteArraySerializer()));
        }
    }

    static void produce(int count) throws Exception {
        long started = System.nanoTime();
        for (int sent = 0; sent < count; sent += BURST) {
            long due = started + (rate == 0 ? 0 : sent * 1_000_000_000L / rate);
            for (long left; rate > 0 && (left = due - System.nanoTime()) > 0; ) LockSupport.parkNanos(left);
            Callback callback = (metadata, error) -> {
                if (rate > 0) latenciesMs.add((System.nanoTime() - due) / 1e6);
                if (error != null) failure = error;
            };
            var producer = producers.get(sent / BURST % producers.size());
            for (int number = sent; number < sent + BURST; number++) {
                producer.send(new ProducerRecord<>(topic, keys.get(number % keys.size()), values.get(number % values.size())), callback);
            }
        }
        producers.forEach(Producer::flush);
        if (failure != null) throw failure;
    }

    static void consume(int count) {
        // Closing a consumer waits for its last fetch, so it stays open.
        var consumer = new KafkaConsumer<>(properties, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var partitions = consumer.partitionsFor(topic).stream().map(it -> new TopicPartition(topic, it.partition())).toList();
        consumer.assign(partitions);
        consumer.seekToBeginning(partitions);
        while (count > 0) {
            int read = consumer.poll(TIMEOUT).count();
            if (read == 0) throw new IllegalStateException(count + " records were not read");
            count -= read;
        }
    }
}
