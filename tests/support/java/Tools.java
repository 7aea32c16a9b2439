// Runs Apache Kafka's command-line tools one after the other, as a shell would, in one process.
//
// Standard input: a JSON list of {"arguments": [class, argument, ...], "until": pattern}. A command with a pattern is run
// again until its output matches. Standard output: the list of what each printed, with its exit status in the last line.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;
import org.apache.kafka.common.utils.Exit;

public final class Tools {
    private static final long PATIENCE_MS = 60_000;
    private static final long PAUSE_MS = 250;

    private static final ByteArrayOutputStream printed = new ByteArrayOutputStream();
    // What was printed when the tool wanted to end its process: some catch what keeps them from it, and go on.
    private static String ended;

    public static void main(String[] arguments) throws Exception {
        ObjectMapper json = new ObjectMapper();
        PrintStream out = System.out;
        System.setOut(new PrintStream(printed, true));
        System.setErr(System.out);
        Exit.setExitProcedure((status, message) -> {
            if (ended == null) {
                ended = printed + "exit " + status;
            }
            throw new IllegalStateException("the tool has ended");
        });
        List<String> answers = new ArrayList<>();
        for (JsonNode each : json.readTree(System.in)) {
            List<String> words = new ArrayList<>();
            each.get("arguments").forEach(word -> words.add(word.asText()));
            Pattern until = Pattern.compile(each.get("until").asText(), Pattern.DOTALL);
            long deadline = System.currentTimeMillis() + PATIENCE_MS;
            String[] given = words.subList(1, words.size()).toArray(new String[0]);
            String said = run(words.get(0), given);
            while (!until.matcher(said).find() && System.currentTimeMillis() < deadline) {
                Thread.sleep(PAUSE_MS);
                said = run(words.get(0), given);
            }
            answers.add(said);
        }
        json.writeValue(out, answers);
        out.flush();
        Runtime.getRuntime().halt(0);
    }

    private static String run(String tool, String[] arguments) throws Exception {
        printed.reset();
        ended = null;
        try {
            Class.forName(tool).getMethod("main", String[].class).invoke(null, (Object) arguments);
        } catch (InvocationTargetException error) {
            if (ended == null) {
                error.getCause().printStackTrace();
                return printed + "exit 1";
            }
        }
        return ended == null ? printed + "exit 0" : ended;
    }
}
