// Records how Apache Kafka describes and validates its config keys: type, default, range, and which sample values it accepts.
//
// usage: java -cp 'LIBS/*' Configurations.java FILE
//
// FILE receives one line per key with tab-separated fields: resource kind (broker, topic, group, client-metrics), name, type,
// default, range, update mode, verdicts, and the tested values. A verdict string has one character per value: `+` for
// accepted and `-` for rejected. A broker key has three verdict strings: in the startup file, set dynamically for one broker,
// and set for all brokers. Other keys have one. Lines of kind `together` replace the name with several settings that were
// tested in the same file: `log.retention.ms=0 log.retention.hours=1`.
//
// Startup validation runs the checks that Kafka makes before it opens a socket: KafkaConfig, then LogConfig as LogManager
// builds it. Dynamic changes are sent with validateOnly to a broker that runs in this process. Each value is tested
// separately, on top of the base settings.

import java.io.OutputStream;
import java.io.PrintStream;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import java.util.Random;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ExecutionException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.AlterConfigsOptions;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.config.ConfigDef.ConfigKey;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.utils.internals.Exit;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.server.config.DynamicBrokerConfig;
import org.apache.kafka.server.config.QuotaConfig;
import org.apache.kafka.server.metrics.ClientMetricsConfigs;
import org.apache.kafka.storage.internals.log.LogConfig;

public class Configurations {
    static final String TOPIC = "truck_gps";
    /** Maximum number of requests in flight. */
    static final int WINDOW = 200;

    /** Boundary values and malformed numbers, tested for every numeric key. */
    static final List<String> NUMBERS = List.of("", " ", "x", "-2147483649", "-2", "-1", "0", "1", "2", "3", " 7 ", "+7", "007",
        "1.5", "1e3", "0x10", "1k", "1_000", "32767", "32768", "2147483647", "2147483648", "9223372036854775807",
        "9223372036854775808");
    static final List<String> REALS = List.of("0.1", "1d", "-0.0", "NaN", "Infinity", "inf", "nan", ".5", "1.", "1e400");
    static final List<String> BOOLEANS = List.of("", "true", "false", "TRUE", "False", " true ", "yes", "1", "0", "on");
    static final List<String> TEXTS = List.of("", " ", "x", "0", " x ", "x,y");
    static final List<String> LISTS = List.of("", " ", ",", "x", "x,", ",x", "x,,y", "x,x", "x,y", " x , y ");
    /** Additional values for specific keys. */
    static final Map<String, List<String>> OWN = Map.of(
        "listeners", List.of("PLAINTEXT://:1,CONTROLLER://:2", "PLAINTEXT://:1,CONTROLLER://:1", "PLAINTEXT://:1",
            "PLAINTEXT://:1,PLAINTEXT://:2,CONTROLLER://:3", "plaintext://:1,CONTROLLER://:2", "X://:1,CONTROLLER://:2",
            "PLAINTEXT://:99999,CONTROLLER://:2", "PLAINTEXT://localhost,CONTROLLER://:2",
            "PLAINTEXT://[::1]:1,CONTROLLER://:2", "PLAINTEXT://:1,CONTROLLER://:2,"),
        "advertised.listeners", List.of("PLAINTEXT://localhost:1", "PLAINTEXT://0.0.0.0:1", "PLAINTEXT://:1",
            "X://localhost:1", "PLAINTEXT://localhost:1,PLAINTEXT://localhost:2", "PLAINTEXT://localhost:1,",
            "PLAINTEXT://localhost:1,CONTROLLER://localhost:2"),
        "log.dirs", List.of("/data", "/data,", "/data,/data", "/data,/data/", "/data,/more", " /data , /more "),
        "log.dir", List.of("/data", "/data,", "/data,/data", "/data,/more"),
        "max.connections.per.ip.overrides", List.of("127.0.0.1:5", "127.0.0.1:0", "127.0.0.1:-1", "127.0.0.1:x",
            "127.0.0.1:5,", "127.0.0.1:5,127.0.0.1:6", "[::1]:5"),
        "listener.security.protocol.map", List.of("PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT", "PLAINTEXT:PLAINTEXT",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:X", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,"),
        "controller.quorum.voters", List.of("1@localhost:1", "1@localhost:1,2@localhost:2", "2@localhost:1",
            "1@localhost", "localhost:1", "1@localhost:1,1@localhost:2", "1@0.0.0.0:1", "-1@localhost:1"),
        "controller.quorum.bootstrap.servers", List.of("localhost:1", "localhost", "localhost:1,localhost:2", "localhost:x"),
        "controller.listener.names", List.of("CONTROLLER", "controller", "PLAINTEXT", "CONTROLLER,PLAINTEXT"),
        "process.roles", List.of("broker,controller", "controller,broker"));
    /** Continues OWN, because Map.of takes at most ten entries. */
    static final Map<String, List<String>> OTHERS = Map.of(
        "group.consumer.assignors", List.of("uniform", "range,uniform", "range,range",
            "org.apache.kafka.coordinator.group.assignor.RangeAssignor", "Range"),
        "group.share.assignors", List.of("simple,simple", "org.apache.kafka.coordinator.group.assignor.SimpleAssignor",
            "simple,org.apache.kafka.coordinator.group.assignor.SimpleAssignor"),
        "cordoned.log.dirs", List.of("*", "*,x"),
        "early.start.listeners", List.of("CONTROLLER", "plaintext,CONTROLLER", "PLAINTEXT,x"),
        "leader.replication.throttled.replicas", List.of("*", "0:1", "0:1,1:2", "0", "*,0:1", "0:1,", "a:b"),
        "follower.replication.throttled.replicas", List.of("*", "0:1", "0:1,1:2", "0", "*,0:1", "0:1,", "a:b"),
        "share.auto.offset.reset", List.of("by_duration:PT1H", "by_duration:P1DT2H", "by_duration:-PT1H", "by_duration:x",
            "by_duration:", "by_duration:PT", "by_duration:PT1.5S", "by_duration:P1M"),
        "match", List.of("client_id=a.*", "client_id=a,client_software_name=b", "client_id=", "x=y", "client_id=a=b"));
    /** Name prefixes of groups of keys whose values constrain each other. */
    static final List<List<String>> AREAS = List.of(List.of("group.consumer."), List.of("group.share."),
        List.of("group.streams."), List.of("replica."), List.of("log.retention.", "log.local.retention."), List.of("log.roll."),
        List.of("log.cleaner."), List.of("queued.max.", "socket.request."), List.of("connection"),
        List.of("max.connections"), List.of("broker.heartbeat", "broker.session"));
    static final int SETS = 500;

    final Properties base;
    final Admin admin;

    Configurations(Properties base, Admin admin) {
        this.base = base;
        this.admin = admin;
    }

    public static void main(String[] arguments) throws Exception {
        Path directory = Files.createTempDirectory("milena-configurations-");
        Properties base = base(directory);
        format(directory, base);
        KafkaRaftServer server = new KafkaRaftServer(new KafkaConfig(base, false), Time.SYSTEM);
        server.startup();
        String address = base.getProperty("listeners").replaceAll(",.*", "").replace("PLAINTEXT://", "");
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", address))) {
            admin.createTopics(List.of(new NewTopic(TOPIC, 1, (short) 1))).all().get();
            Files.write(Path.of(arguments[0]), new Configurations(base, admin).lines());
        }
        server.shutdown();
        try (Stream<Path> files = Files.walk(directory)) {
            files.sorted(Comparator.reverseOrder()).forEach(path -> path.toFile().delete());
        }
        Exit.halt(0);
    }

    static Properties base(Path directory) throws Exception {
        Properties base = new Properties();
        try (ServerSocket client = new ServerSocket(0); ServerSocket controller = new ServerSocket(0)) {
            base.put("listeners", "PLAINTEXT://127.0.0.1:" + client.getLocalPort()
                + ",CONTROLLER://127.0.0.1:" + controller.getLocalPort());
            base.put("controller.quorum.bootstrap.servers", "127.0.0.1:" + controller.getLocalPort());
        }
        base.put("process.roles", "broker,controller");
        base.put("node.id", "1");
        base.put("controller.listener.names", "CONTROLLER");
        base.put("inter.broker.listener.name", "PLAINTEXT");
        base.put("log.dirs", directory.resolve("data").toString());
        base.put("offsets.topic.replication.factor", "1");
        return base;
    }

    static void format(Path directory, Properties base) throws Exception {
        Path file = directory.resolve("server.properties");
        try (OutputStream out = Files.newOutputStream(file)) {
            base.store(out, null);
        }
        StorageTool.execute(new String[] {"format", "--standalone", "--config", file.toString(),
            "--cluster-id", "bWlsZW5hLXRlc3RzLTAwMA"}, new PrintStream(OutputStream.nullOutputStream()));
    }

    List<String> lines() throws Exception {
        List<String> lines = new ArrayList<>();
        Map<String, String> updates = DynamicBrokerConfig.dynamicConfigUpdateModes();
        for (ConfigKey key : sorted(KafkaConfig.configDef())) {
            List<String> values = values(key);
            String verdicts = atStart(key.name, values)
                + " " + whileRunning(ConfigResource.Type.BROKER, "1", key.name, values)
                + " " + whileRunning(ConfigResource.Type.BROKER, "", key.name, values);
            lines.add(line("broker", key, updates.getOrDefault(key.name, "read-only"), verdicts, values));
        }
        for (ConfigKey key : sorted(QuotaConfig.brokerQuotaConfigs())) {
            List<String> values = values(key);
            String verdicts = whileRunning(ConfigResource.Type.BROKER, "1", key.name, values)
                + " " + whileRunning(ConfigResource.Type.BROKER, "", key.name, values);
            lines.add(line("throttle", key, "cluster-wide", verdicts, values));
        }
        together(lines);
        one(lines, "topic", LogConfig.configDefCopy(), ConfigResource.Type.TOPIC, TOPIC);
        one(lines, "group", GroupConfig.CONFIG_DEF, ConfigResource.Type.GROUP, "trucks");
        one(lines, "client-metrics", ClientMetricsConfigs.configDef(), ConfigResource.Type.CLIENT_METRICS, "latencies");
        return lines;
    }

    /** Tests random combinations of two or three keys that may constrain each other. Each value is valid in isolation. */
    void together(List<String> lines) {
        Random random = new Random(7);
        Collection<ConfigKey> all = sorted(KafkaConfig.configDef());
        for (int set = 0; set < SETS; set++) {
            List<String> area = AREAS.get(random.nextInt(AREAS.size()));
            List<ConfigKey> keys = new ArrayList<>(all.stream()
                .filter(key -> area.stream().anyMatch(key.name::startsWith) && key.type != ConfigDef.Type.BOOLEAN).toList());
            Collections.shuffle(keys, random);
            Properties file = new Properties();
            file.putAll(base);
            List<String> chosen = new ArrayList<>();
            for (ConfigKey key : keys.subList(0, Math.min(keys.size(), 2 + random.nextInt(2)))) {
                List<String> right = values(key).stream().filter(value -> isRight(key, value)).toList();
                if (!right.isEmpty()) {
                    String value = right.get(random.nextInt(right.size()));
                    file.put(key.name, value);
                    chosen.add(key.name + "=" + value);
                }
            }
            lines.add(String.join("\t", "together", String.join(" ", chosen), "", "", "", "", starts(file) ? "+" : "-", ""));
        }
    }

    static boolean isRight(ConfigKey key, String value) {
        try {
            Object parsed = ConfigDef.parseType(key.name, value, key.type);
            if (key.validator != null) {
                key.validator.ensureValid(key.name, parsed);
            }
            return !value.contains(" ");
        } catch (RuntimeException rejection) {
            return false;
        }
    }

    void one(List<String> lines, String kind, ConfigDef keys, ConfigResource.Type type, String name) throws Exception {
        for (ConfigKey key : sorted(keys)) {
            List<String> values = values(key);
            lines.add(line(kind, key, "resource", whileRunning(type, name, key.name, values), values));
        }
    }

    static Collection<ConfigKey> sorted(ConfigDef keys) {
        return new TreeMap<>(keys.configKeys()).values();
    }

    static String line(String kind, ConfigKey key, String update, String verdicts, List<String> values) {
        String range = key.validator == null ? "" : key.validator.toString().replaceAll("\\s+", " ");
        List<String> fields = new ArrayList<>(List.of(kind, key.name, key.type.name(), text(key), range, update, verdicts));
        fields.addAll(values);
        return String.join("\t", fields);
    }

    /** Returns the default in properties file syntax, or an empty string if the key has no default. */
    static String text(ConfigKey key) {
        return key.hasDefault() && key.defaultValue != null ? ConfigDef.convertToString(key.defaultValue, key.type) : "";
    }

    /** Returns the test values for a key: samples of its type, values near its default and bounds, and its allowed words. */
    static List<String> values(ConfigKey key) {
        Set<String> values = new LinkedHashSet<>();
        String range = key.validator == null ? "" : key.validator.toString();
        switch (key.type) {
            case BOOLEAN -> values.addAll(BOOLEANS);
            case INT, LONG, SHORT -> around(values, NUMBERS, range + " " + text(key));
            case DOUBLE -> {
                around(values, NUMBERS, range);
                values.addAll(REALS);
            }
            case LIST -> words(values, LISTS, range);
            default -> words(values, TEXTS, range);
        }
        values.add(text(key));
        values.addAll(OWN.getOrDefault(key.name, List.of()));
        values.addAll(OTHERS.getOrDefault(key.name, List.of()));
        return new ArrayList<>(values);
    }

    static void around(Set<String> values, List<String> all, String bounds) {
        values.addAll(all);
        Matcher number = Pattern.compile("-?\\d+").matcher(bounds);
        while (number.find()) {
            java.math.BigInteger bound = new java.math.BigInteger(number.group());
            java.math.BigInteger one = java.math.BigInteger.ONE;
            for (java.math.BigInteger value : List.of(bound.subtract(one), bound, bound.add(one), bound.shiftLeft(1), bound.shiftRight(1))) {
                values.add(value.toString());
            }
        }
    }

    static void words(Set<String> values, List<String> all, String range) {
        values.addAll(all);
        List<String> words = new ArrayList<>();
        Matcher word = Pattern.compile("(?<=[\\[ ,])[A-Za-z_0-9]+(?=[,\\]])").matcher(range);
        while (word.find()) {
            words.add(word.group());
        }
        for (String one : words) {
            values.addAll(List.of(one, one.toUpperCase(Locale.ROOT), one.toLowerCase(Locale.ROOT), one + "," + one, one + ",x"));
        }
        if (words.size() > 1) {
            values.add(String.join(",", words));
        }
    }

    /** Returns the verdict for each value when it is set in the startup file. */
    String atStart(String name, List<String> values) {
        StringBuilder verdicts = new StringBuilder();
        for (String value : values) {
            Properties file = new Properties();
            file.putAll(base);
            file.put(name, value);
            verdicts.append(starts(file) ? '+' : '-');
        }
        return verdicts.toString();
    }

    static boolean starts(Properties file) {
        try {
            KafkaConfig config = new KafkaConfig(file, false);
            Map<String, Object> defaults = config.extractLogConfigMap();
            LogConfig.validateBrokerLogConfigValues(defaults, config.remoteLogManagerConfig().isRemoteStorageSystemEnabled());
            new LogConfig(defaults);
            return true;
        } catch (RuntimeException rejection) {
            return false;
        }
    }

    /** Returns the verdict of a running broker for each value when it is set on the resource. */
    String whileRunning(ConfigResource.Type type, String resource, String name, List<String> values) throws Exception {
        StringBuilder verdicts = new StringBuilder();
        ConfigResource changed = new ConfigResource(type, resource);
        List<KafkaFuture<Void>> answers = new ArrayList<>();
        for (String value : values) {
            AlterConfigOp set = new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
            Map<ConfigResource, Collection<AlterConfigOp>> change = new LinkedHashMap<>(Map.of(changed, List.of(set)));
            answers.add(admin.incrementalAlterConfigs(change, new AlterConfigsOptions().validateOnly(true)).all());
        }
        for (KafkaFuture<Void> answer : answers) {
            try {
                answer.get();
                verdicts.append('+');
            } catch (ExecutionException rejection) {
                verdicts.append('-');
            }
        }
        return verdicts.toString();
    }
}
