import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Map;
import java.util.Properties;
import java.util.Scanner;
import javax.security.auth.login.Configuration;
import kafka.docker.KafkaDockerWrapper$;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.common.utils.Time;

/**
 * Runs Apache Kafka servers from server.properties, one after another in one JVM.
 *
 * <p>An input line with environment variables as JSON starts a server. The response is "started" or the cause of the failure.
 * The next line stops the server.
 */
@SuppressWarnings("unchecked")
public class KafkaRunner {
    private static final String FILE = "server.properties";

    public static void main(String[] arguments) throws Exception {
        var responses = System.out;
        System.setOut(System.err);
        var properties = System.getProperties();
        for (var lines = new Scanner(System.in, "UTF-8"); lines.hasNextLine(); ) {
            System.setProperties((Properties) properties.clone());
            setEnvironment(new ObjectMapper().readValue(lines.nextLine(), Map.class));
            KafkaRaftServer server = null;
            try {
                StorageTool.execute(new String[] {"format", "-c", FILE, "-t", "MkU3OEVBNTcwNTJENDM2Qg"}, System.err);
                var config = KafkaConfig.fromProps(kafka.Kafka.getPropsFromArgs(new String[] {FILE}), false);
                server = new KafkaRaftServer(config, Time.SYSTEM);
                server.startup();
                responses.println("started");
            } catch (Exception failure) {
                Throwable cause = failure;
                while (cause.getCause() != null) {
                    cause = cause.getCause();
                }
                responses.println(cause.toString().replaceAll("\\s+", " "));
            }
            lines.nextLine();
            if (server != null) {
                server.shutdown();
                server.awaitShutdown();
            }
            responses.println("stopped");
        }
        System.exit(0);
    }

    /** Applies the variables as Kafka's container image and start script do. */
    private static void setEnvironment(Map<String, String> variables) throws Exception {
        var field = System.getenv().getClass().getDeclaredField("m");
        field.setAccessible(true);
        var environment = (Map<String, String>) field.get(System.getenv());
        environment.clear();
        environment.putAll(variables);
        for (var option : variables.getOrDefault("KAFKA_OPTS", "").split("\\s+")) {
            if (option.startsWith("-D")) {
                var property = option.substring(2).split("=", 2);
                System.setProperty(property[0], property[1]);
            }
        }
        // Java caches the JAAS file.
        Configuration.setConfiguration(null);
        var settings = KafkaDockerWrapper$.MODULE$.getServerConfigsFromEnv(scala.sys.package$.MODULE$.env());
        Files.writeString(Path.of(FILE), "\n" + settings.mkString("\n"), StandardOpenOption.APPEND);
    }
}
