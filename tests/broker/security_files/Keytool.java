import java.util.Scanner;

/** Runs keytool once for each line of tab-separated arguments, which saves a JVM start per file. A failure ends the process. */
public class Keytool {
    public static void main(String[] arguments) throws Exception {
        var responses = System.out;
        System.setOut(System.err);
        var keytool = Class.forName("sun.security.tools.keytool.Main").getMethod("main", String[].class);
        for (var lines = new Scanner(System.in, "UTF-8"); lines.hasNextLine(); ) {
            var words = java.util.List.of(lines.nextLine().split("\t"));
            var properties = words.stream().filter(word -> word.startsWith("-J-D")).map(word -> word.substring(4).split("=")).toList();
            properties.forEach(property -> System.setProperty(property[0], property[1]));
            keytool.invoke(null, (Object) words.stream().filter(word -> !word.startsWith("-J-D")).toArray(String[]::new));
            properties.forEach(property -> System.clearProperty(property[0]));
            responses.println("done");
        }
    }
}
