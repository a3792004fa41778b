import java.io.ByteArrayOutputStream;
import java.io.OutputStream;
import java.io.PrintStream;
import java.util.List;
import java.util.Scanner;
import com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.kafka.common.utils.internals.Exit;
import org.apache.kafka.tools.TopicCommand;

/** Runs kafka-topics for each JSON array on standard input, and prints its exit code and both streams as JSON. */
public final class TopicsRunner {
    private static Integer code;

    private TopicsRunner() {}

    public static void main(String[] none) throws Exception {
        PrintStream results = System.out;
        ObjectMapper json = new ObjectMapper();
        // The tool catches whatever is thrown here and exits again, so only the first exit counts.
        Exit.setExitProcedure((status, message) -> {
            code = code == null ? status : code;
            System.setErr(new PrintStream(OutputStream.nullOutputStream()));
            throw new IllegalStateException();
        });
        for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
            ByteArrayOutputStream out = new ByteArrayOutputStream();
            ByteArrayOutputStream err = new ByteArrayOutputStream();
            System.setOut(new PrintStream(out, true));
            System.setErr(new PrintStream(err, true));
            code = null;
            try {
                TopicCommand.main(json.readValue(lines.nextLine(), String[].class));
            } catch (IllegalStateException exited) {
                results.println(json.writeValueAsString(List.of(code, out.toString(), err.toString())));
            }
        }
    }
}
