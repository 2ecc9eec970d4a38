// Java consumer for the records of Produce.java. It has default settings, except that its new group begins at the earliest offset.
//
// Usage: Consume BOOTSTRAP TOPIC. Exits when stdin closes. Prints `A NUMBER PARTITION MICROSECONDS` for each record.

import java.io.*;
import java.time.*;
import java.time.temporal.ChronoUnit;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.serialization.StringDeserializer;

class Consume {
    public static void main(String[] arguments) {
        var out = new PrintStream(new BufferedOutputStream(new FileOutputStream(FileDescriptor.out)));
        Thread end = Thread.ofPlatform().daemon().start(() -> new Scanner(System.in).forEachRemaining(_ -> { }));
        Map<String, Object> settings =
            Map.of("bootstrap.servers", arguments[0], "group.id", arguments[1], "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments[1]));
            while (end.isAlive()) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    long now = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
                    out.println("A " + record.value().split(" ", 2)[0] + " " + record.partition() + " " + now);
                }
                out.flush();
            }
        }
    }
}
