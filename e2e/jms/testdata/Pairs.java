import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import javax.jms.*;
import org.apache.activemq.ActiveMQConnectionFactory;

/**
 * Uses independent pairs of brokers as one queue. The arguments are a user name, a password, and each pair's addresses with
 * commas between them. The program prints a line after each phase, and continues when a byte arrives on standard input.
 */
public class Pairs {
    private static final int PRODUCERS = 24; // so many that each pair gets one

    public static void main(String[] args) throws Exception {
        List<String> pairs = List.of(args).subList(2, args.length);
        String all = "failover:(" + String.join(",", pairs) + ")?randomize=true";
        List<Session> sessions = new ArrayList<>();
        for (int i = 0; i < PRODUCERS; i++) {
            sessions.add(connect(all, args));
        }
        Set<String> missing = new TreeSet<>();
        for (String phase : List.of("both pairs", "one pair")) {
            for (Session session : sessions) {
                String text = phase + " " + missing.size();
                session.createProducer(session.createQueue("orders")).send(session.createTextMessage(text));
                missing.add(text);
            }
            System.out.println("sent to " + phase);
            System.in.read();
        }

        for (String pair : pairs) {
            Session session = connect("failover:(" + pair + ")", args);
            MessageConsumer consumer = session.createConsumer(session.createQueue("orders"));
            Message message = consumer.receive(60_000);
            if (message == null) {
                throw new AssertionError("no producer has used " + pair);
            }
            for (; message != null; message = consumer.receive(3_000)) {
                missing.remove(((TextMessage) message).getText());
            }
        }
        System.out.println("missing: " + missing);
        System.exit(0);
    }

    private static Session connect(String url, String[] login) throws JMSException {
        Connection connection = new ActiveMQConnectionFactory(login[0], login[1], url).createConnection();
        connection.start();
        return connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
    }
}
