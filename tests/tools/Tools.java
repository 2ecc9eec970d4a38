import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs tools of Apache Kafka one after the other in one process.
 *
 * A line of standard input is a call: standard input, class and arguments, each in Base64. The response is a line with the
 * exit code and what the tool printed on standard output, in Base64.
 */
public class Tools {
    private static final PrintStream ANSWERS = System.out;
    private static final List<Runnable> HOOKS = new ArrayList<>();
    private static Integer code;

    private static class Exited extends RuntimeException {
    }

    public static void main(String[] arguments) throws Exception {
        Exit.Procedure exit = (status, message) -> {
            // Some tools catch this exception and exit again. Only the first exit code counts.
            if (code == null) {
                code = status;
                System.out.flush();
                System.setOut(new PrintStream(OutputStream.nullOutputStream()));
            }
            throw new Exited();
        };
        Exit.setExitProcedure(exit);
        Exit.setHaltProcedure(exit);
        Exit.setShutdownHookAdder((name, hook) -> HOOKS.add(hook));
        BufferedReader calls = new BufferedReader(new InputStreamReader(System.in));
        for (String line = calls.readLine(); line != null; line = calls.readLine()) {
            String[] parts = Arrays.stream(line.split(" ", -1)).map(Tools::decode).toArray(String[]::new);
            ByteArrayOutputStream printed = new ByteArrayOutputStream();
            int status = run(parts[0], parts[1], Arrays.copyOfRange(parts, 2, parts.length), printed);
            ANSWERS.println(status + " " + Base64.getEncoder().encodeToString(printed.toByteArray()));
            ANSWERS.flush();
        }
    }

    private static String decode(String text) {
        return new String(Base64.getDecoder().decode(text), java.nio.charset.StandardCharsets.UTF_8);
    }

    private static int run(String input, String tool, String[] arguments, OutputStream printed) throws Exception {
        code = null;
        System.setIn(new ByteArrayInputStream(input.getBytes(java.nio.charset.StandardCharsets.UTF_8)));
        System.setOut(new PrintStream(printed, true, java.nio.charset.StandardCharsets.UTF_8));
        try {
            Class.forName(tool).getMethod("main", String[].class).invoke(null, (Object) arguments);
        } catch (InvocationTargetException thrown) {
            // An uncaught exception in main makes a process exit with code 1.
            if (code == null) {
                code = 1;
            }
        }
        // Run the shutdown hooks, which for example send the last records.
        HOOKS.forEach(Runnable::run);
        HOOKS.clear();
        return code == null ? 0 : code;
    }
}
