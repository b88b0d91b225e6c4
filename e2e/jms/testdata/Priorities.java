import java.util.*;
import javax.jms.*;
import javax.jms.Queue;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.ActiveMQMessageConsumer;

/**
 * Runs programs with a client that reorders its buffer by priority. Usage: Priorities URL PROGRAM...
 *
 * <p>A program starts with "c" for CLIENT_ACKNOWLEDGE or "t" for a transaction. A digit then sends a message with that
 * priority, "r" receives one, and "a" acknowledges or commits. The result lists the messages, by their position in the
 * program, that the application never saw and that a later consumer does not get either.
 */
public class Priorities {
    public static void main(String[] args) throws Exception {
        Arrays.stream(args).skip(1).parallel().forEach(program -> {
            try {
                System.out.println("RESULT " + program + " " + run(args[0], program));
            } catch (Exception e) {
                throw new RuntimeException(program, e);
            }
        });
        System.exit(0);
    }

    private static Set<Integer> run(String url, String program) throws Exception {
        Connection sender = new ActiveMQConnectionFactory(url + "?jms.prefetchPolicy.all=0").createConnection();
        Connection receiver = new ActiveMQConnectionFactory(url + "?jms.messagePrioritySupported=true").createConnection();
        receiver.setExceptionListener(e -> {}); // ActiveMQ refuses some acknowledgements
        sender.start();
        receiver.start();
        Session out = sender.createSession(false, Session.AUTO_ACKNOWLEDGE);
        Session in = receiver.createSession(program.startsWith("t"), Session.CLIENT_ACKNOWLEDGE);
        Queue queue = out.createQueue(program);
        MessageProducer producer = out.createProducer(queue);
        ActiveMQMessageConsumer consumer = (ActiveMQMessageConsumer) in.createConsumer(queue);

        Set<Integer> unseen = new TreeSet<>();
        Message last = null;
        for (int i = 1; i < program.length(); i++) {
            char step = program.charAt(i);
            if (step == 'r') {
                last = consumer.receive();
                unseen.remove(last.getIntProperty("position"));
            } else if (step != 'a') {
                Message message = out.createMessage();
                message.setIntProperty("position", i);
                producer.send(message, DeliveryMode.PERSISTENT, step - '0', 0);
                unseen.add(i);
                while (consumer.getMessageSize() < unseen.size()) {
                    Thread.sleep(1);
                }
            } else if (!acknowledge(in, last)) {
                break;
            }
        }
        receiver.close();

        MessageConsumer later = out.createConsumer(queue);
        for (Message message; !unseen.isEmpty() && (message = later.receive(1000)) != null; ) {
            unseen.remove(message.getIntProperty("position"));
        }
        sender.close();
        return unseen;
    }

    private static boolean acknowledge(Session session, Message message) {
        try {
            if (session.getTransacted()) {
                session.commit();
            } else {
                message.acknowledge();
            }
            return true;
        } catch (JMSException e) {
            return false;
        }
    }
}
