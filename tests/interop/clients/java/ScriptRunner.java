// Runs Kafka's tools in turn, as their scripts would. Each line of standard input is a JSON array: the tool's class, its
// input and its arguments. Each line of output is another: the exit code, stdout, stderr, the log, and whether the tool
// left a client running.
import com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.kafka.common.utils.internals.Exit;
import org.apache.kafka.tools.consumer.ConsoleConsumer;
import org.slf4j.LoggerFactory;

final List<Runnable> SHUTDOWN_HOOKS = new ArrayList<>();
Integer code;

void main() throws Exception {
    PrintStream results = System.out;
    ObjectMapper json = new ObjectMapper();
    ByteArrayOutputStream log = new ByteArrayOutputStream();
    System.setOut(new PrintStream(log, true));
    LoggerFactory.getLogger(getClass()); // the log keeps the stream that it finds when it starts
    Exit.setShutdownHookAdder((_, hook) -> SHUTDOWN_HOOKS.add(hook));
    // A tool may catch whatever is thrown here and exit again, so only the first exit counts.
    Exit.setExitProcedure((status, _) -> {
        code = code == null ? status : code;
        System.setErr(new PrintStream(OutputStream.nullOutputStream()));
        throw new Error();
    });
    for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); log.reset()) {
        String[] words = json.readValue(lines.nextLine(), String[].class);
        ByteArrayOutputStream out = new ByteArrayOutputStream();
        ByteArrayOutputStream err = new ByteArrayOutputStream();
        System.setOut(new PrintStream(out, true));
        System.setErr(new PrintStream(err, true));
        System.setIn(new ByteArrayInputStream(words[1].getBytes()));
        int status = run(words[0], Arrays.copyOfRange(words, 2, words.length));
        boolean leaks = Thread.getAllStackTraces().keySet().stream().anyMatch(it -> it.getName().startsWith("kafka-"));
        var result = List.of(status, out.toString(), err.toString(), log.toString(), leaks);
        results.println(json.writeValueAsString(result));
    }
    Runtime.getRuntime().halt(0);
}

int run(String tool, String[] arguments) throws ReflectiveOperationException {
    Field consumed = ConsoleConsumer.class.getDeclaredField("messageCount"); // counts towards --max-messages
    consumed.setAccessible(true);
    consumed.setInt(null, 0);
    code = null;
    try {
        Class.forName(tool).getMethod("main", String[].class).invoke(null, (Object) arguments);
        return code == null ? 0 : code;
    } catch (InvocationTargetException thrown) {
        thrown.getCause().printStackTrace();
        return code == null ? 1 : code;
    } finally {
        SHUTDOWN_HOOKS.forEach(Runnable::run);
        SHUTDOWN_HOOKS.clear();
    }
}
