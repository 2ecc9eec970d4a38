import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.regex.Pattern;
import org.apache.kafka.common.security.ssl.SslPrincipalMapper;

/**
 * Rewrites the last column of patterns.tsv with the results of Java 17. The columns are a kind, a pattern, a text and the result.
 * In texts and results, U+240A and U+240D stand for line feed and carriage return.
 *
 * <p>After adding rows, run: java -cp "$HOME/.cache/milena/kafka/libs/*" Patterns.java patterns.tsv
 */
public class Patterns {
    public static void main(String[] arguments) throws Exception {
        var rows = new ArrayList<String>();
        for (var line : Files.readAllLines(Path.of(arguments[0]))) {
            var cells = line.split("\t", -1);
            String result;
            try {
                result = result(cells[0], cells[1], cells[2].replace('\u240a', '\n').replace('\u240d', '\r'));
            } catch (IllegalArgumentException | com.google.re2j.PatternSyntaxException invalid) {
                result = "invalid";
            }
            rows.add(String.join("\t", cells[0], cells[1], cells[2], result.replace('\n', '\u240a').replace('\r', '\u240d')));
        }
        Files.write(Path.of(arguments[0]), rows);
    }

    private static String result(String kind, String pattern, String text) {
        return switch (kind) {
            case "java" -> matches(Pattern.compile(pattern), text);
            case "split" -> "[" + String.join("][", Pattern.compile(pattern).split(text)) + "]";
            case "re2" -> String.valueOf(com.google.re2j.Pattern.matches(pattern, text));
            case "rules" -> user(SslPrincipalMapper.fromRules(pattern), text);
            default -> throw new AssertionError(kind);
        };
    }

    /** Returns whether the whole text matches, and the text with each match and its groups marked. */
    private static String matches(Pattern pattern, String text) {
        var matcher = pattern.matcher(text);
        var replacement = new StringBuilder("<$0");
        for (int group = 1; group <= matcher.groupCount(); group++) {
            replacement.append("|$").append(group);
        }
        return matcher.matches() + " [" + matcher.replaceAll(replacement + ">") + "]";
    }

    private static String user(SslPrincipalMapper rules, String subject) {
        try {
            return "User:" + rules.getName(subject);
        } catch (Exception failure) {
            return "rejected";
        }
    }
}
