// Runs Flink SQL jobs one after the other in this JVM, each on a local mini-cluster, so that later jobs are warm.
//
// Each line of the standard input is the path of a script: SET and CREATE statements, then one INSERT.
// Prints "started" when the job is planned and running, and "done" when it has committed all its results.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.api.TableResult;

public class FlinkJobs {
    private static final Pattern SET = Pattern.compile("SET '(.+)' = '(.*)'");

    public static void main(String[] arguments) {
        try (BufferedReader input = new BufferedReader(new InputStreamReader(System.in))) {
            for (String path; (path = input.readLine()) != null; ) {
                run(Files.readString(Path.of(path)));
            }
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1); // the threads of a mini-cluster would keep the JVM alive
        }
    }

    private static void run(String script) throws Exception {
        Configuration configuration = new Configuration();
        List<String> statements = new ArrayList<>();
        for (String statement : script.replaceAll("(?m)^--.*$", "").strip().split(";\\s*")) {
            Matcher setting = SET.matcher(statement);
            if (setting.matches()) {
                configuration.setString(setting.group(1), setting.group(2));
            } else {
                statements.add(statement);
            }
        }
        TableEnvironment tables = TableEnvironment.create(configuration);
        TableResult result = null;
        for (String statement : statements) {
            result = tables.executeSql(statement);
        }
        JobClient job = result.getJobClient().orElseThrow();
        while (List.of(JobStatus.INITIALIZING, JobStatus.CREATED).contains(job.getJobStatus().get())) {
            Thread.sleep(10);
        }
        System.out.println("started");
        job.getJobExecutionResult().get();
        System.out.println("done");
    }
}
