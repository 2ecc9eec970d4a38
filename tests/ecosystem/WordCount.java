import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.channels.FileChannel;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Arrays;
import java.util.Properties;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.processor.api.Processor;
import org.apache.kafka.streams.processor.api.ProcessorContext;
import org.apache.kafka.streams.processor.api.Record;

/**
 * Counts the words of topic `text` into topic `counts`. Arguments: brokers, state directory, guarantee, any key=value.
 * The system property `task.locks` names a directory that all instances use for their {@link TaskLock} files.
 */
public class WordCount {
    private static final Set<String> ACTIVE_TASKS = ConcurrentHashMap.newKeySet();

    public static void main(String[] arguments) throws InterruptedException {
        Properties properties = new Properties();
        properties.put(StreamsConfig.APPLICATION_ID_CONFIG, "word-count");
        properties.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, arguments[0]);
        properties.put(StreamsConfig.STATE_DIR_CONFIG, arguments[1]);
        properties.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, arguments[2]);
        properties.put(StreamsConfig.COMMIT_INTERVAL_MS_CONFIG, 100);
        properties.put(StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, 0);
        properties.put(StreamsConfig.DEFAULT_KEY_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        properties.put(StreamsConfig.DEFAULT_VALUE_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        properties.put("auto.offset.reset", "earliest");
        for (String setting : Arrays.copyOfRange(arguments, 3, arguments.length)) {
            String[] parts = setting.split("=", 2);
            properties.put(parts[0], parts[1]);
        }

        StreamsBuilder builder = new StreamsBuilder();
        var lines = builder.<String, String>stream("text");
        var counts = lines
            .flatMapValues(line -> Arrays.asList(line.split(" ")))
            .groupBy((key, word) -> word)
            .count(Materialized.as("words"))
            .toStream();
        counts.to("counts", Produced.with(Serdes.String(), Serdes.Long()));
        Path locks = Path.of(System.getProperty("task.locks", arguments[1]));
        lines.process(() -> new TaskLock<>(locks));
        counts.process(() -> new TaskLock<>(locks));

        KafkaStreams streams = new KafkaStreams(builder.build(), properties);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
        Set<String> printed = Set.of();
        while (streams.state().isRunningOrRebalancing()) {
            Set<String> report = report(streams);
            if (!report.equals(printed)) {
                System.out.println("report: " + String.join(" ", report));
                printed = report;
            }
            Thread.sleep(100);
        }
    }

    /** Lists the tasks of this instance as ROLE=TASK, and the partitions of all endpoints as ROLE@PORT=PARTITION. */
    private static Set<String> report(KafkaStreams streams) {
        Set<String> report = new TreeSet<>();
        ACTIVE_TASKS.forEach(task -> report.add("active=" + task));
        for (var thread : streams.metadataForLocalThreads()) {
            thread.standbyTasks().forEach(task -> report.add("standby=" + task.taskId()));
        }
        for (var endpoint : streams.metadataForAllStreamsClients()) {
            endpoint.topicPartitions().forEach(it -> report.add("active@" + endpoint.port() + "=" + it));
            endpoint.standbyTopicPartitions().forEach(it -> report.add("standby@" + endpoint.port() + "=" + it));
        }
        return report;
    }

    /**
     * Locks a file while its task is active, and halts the JVM if another instance holds the lock. The kernel releases the locks
     * of a killed instance.
     */
    private static final class TaskLock<V> implements Processor<String, V, Void, Void> {
        private final Path directory;
        private String task;
        private FileChannel file;

        TaskLock(Path directory) {
            this.directory = directory;
        }

        @Override
        public void init(ProcessorContext<Void, Void> context) {
            task = context.taskId().toString();
            try {
                file = FileChannel.open(directory.resolve(task + ".lock"), StandardOpenOption.CREATE, StandardOpenOption.WRITE);
                if (file.tryLock() == null) {
                    System.out.println("task " + task + " has two active owners");
                    Runtime.getRuntime().halt(1);
                }
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
            ACTIVE_TASKS.add(task);
        }

        @Override
        public void process(Record<String, V> record) {}

        @Override
        public void close() {
            ACTIVE_TASKS.remove(task);
            try {
                file.close();
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
    }
}
