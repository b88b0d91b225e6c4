import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.TimeZone;
import org.apache.activemq.broker.scheduler.CronParser;

// Takes a seed and a count. Prints random expressions that ActiveMQ accepts, each with the values that it selects, a start
// time and the next runs. To write activemq.txt, run ".ci/jars client5" and then, from the root of the repository:
//
//   java -cp '.cache/jars/client5/*' internal/cronexpr/testdata/Samples.java 1 300
public class Samples {
    private static final int[][] BOUNDS = {{0, 59}, {0, 23}, {1, 31}, {1, 12}, {0, 6}};
    private static Random random;

    public static void main(String[] args) throws Exception {
        TimeZone.setDefault(TimeZone.getTimeZone("UTC"));
        random = new Random(Long.parseLong(args[0]));
        for (int left = Integer.parseInt(args[1]); left > 0; ) {
            List<String> fields = new ArrayList<>();
            for (int[] bounds : BOUNDS) {
                fields.add(field(bounds[0], bounds[1]));
            }
            String expression = String.join(" ", fields);
            try {
                CronParser.validate(expression);
            } catch (Exception refused) {
                continue;
            }
            System.out.println(expression + "|" + sets(fields) + "|" + runs(expression));
            left--;
        }
    }

    private static String field(int first, int last) {
        String values = switch (random.nextInt(8)) {
            case 0, 1, 2 -> "*";
            case 3 -> "?";
            case 4 -> span(first, last) + "," + span(first, last);
            default -> span(first, last);
        };
        return random.nextInt(3) == 0 ? values + "/" + random.nextInt(1, last / 2 + 2) : values;
    }

    private static String span(int first, int last) {
        int from = random.nextInt(first, last + 1);
        return random.nextBoolean() ? "" + from : from + "-" + random.nextInt(from, last + 1);
    }

    // In each set, bit n stands for the value n.
    private static String sets(List<String> fields) throws Exception {
        Method build = CronParser.class.getDeclaredMethod("buildCronEntries", List.class);
        build.setAccessible(true);
        List<String> sets = new ArrayList<>();
        for (Object entry : (List<?>) build.invoke(null, fields)) {
            Field values = entry.getClass().getDeclaredField("currentWhen");
            values.setAccessible(true);
            long set = 0;
            for (Object value : (List<?>) values.get(entry)) {
                set |= 1L << (Integer) value;
            }
            sets.add(Long.toHexString(set));
        }
        return String.join(" ", sets);
    }

    // The times are in Unix seconds.
    private static String runs(String expression) throws Exception {
        long at = 1_800_000_000L + random.nextInt(100_000_000);
        StringBuilder runs = new StringBuilder("" + at);
        for (int i = 0; i < 4; i++) {
            at = CronParser.getNextScheduledTime(expression, at * 1000) / 1000;
            runs.append(" ").append(at);
        }
        return runs.toString();
    }
}
