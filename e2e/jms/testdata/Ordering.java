import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicBoolean;
import javax.jms.*;
import javax.jms.Queue;
import org.apache.activemq.ActiveMQConnectionFactory;

/**
 * Consumes one message group with the client's default prefetch. The system property "suffix" ends each queue's name. A
 * broker that is not ActiveMQ must retry the failed messages of the queues whose names start with "retried".
 */
public class Ordering extends Suite {
    public void commitBatches() throws Exception {
        consumeInBatches(Session.SESSION_TRANSACTED, null);
    }

    public void commitSelectedBatches() throws Exception {
        consumeInBatches(Session.SESSION_TRANSACTED, "JMSXGroupID = 'g'");
    }

    public void acknowledgeBatches() throws Exception {
        consumeInBatches(Session.CLIENT_ACKNOWLEDGE, null);
    }

    public void retriedCommitBatches() throws Exception {
        consumeInBatches(Session.SESSION_TRANSACTED, null);
    }

    public void listenerThrows() throws Exception {
        failOnce(Session.AUTO_ACKNOWLEDGE, "");
    }

    public void listenerRollsBack() throws Exception {
        failOnce(Session.SESSION_TRANSACTED, "");
    }

    public void retriedAfterThrowing() throws Exception {
        failOnce(Session.AUTO_ACKNOWLEDGE, Qpid.handles(url) ? "" : "?jms.redeliveryPolicy.maximumRedeliveries=0");
    }

    public void retriedAfterRollback() throws Exception {
        failOnce(Session.SESSION_TRANSACTED, Qpid.handles(url) ? "" : "?jms.redeliveryPolicy.maximumRedeliveries=0");
    }

    private Session start(int mode, String options) throws JMSException {
        var factory = Qpid.handles(url) ? Qpid.factory(url + options) : new ActiveMQConnectionFactory(url + options);
        Connection connection = factory.createConnection();
        connections.add(connection);
        connection.start();
        return session(connection, mode);
    }

    private Queue fill(int from, int to) throws JMSException {
        Session session = start(Session.SESSION_TRANSACTED, "");
        Queue group = session.createQueue(name + System.getProperty("suffix"));
        MessageProducer producer = session.createProducer(group);
        for (int i = from; i < to; i++) {
            producer.send(text(session, "" + i, "JMSXGroupID", "g"));
        }
        session.commit();
        return group;
    }

    /** The second batch needs messages that are sent while the consumer holds its first half. */
    private void consumeInBatches(int mode, String selector) throws Exception {
        Session session = start(mode, "");
        MessageConsumer consumer = session.createConsumer(fill(0, 150), selector);
        for (int i = 0; i < 300; i++) {
            if (i == 150) {
                fill(150, 300);
            }
            TextMessage message = (TextMessage) consumer.receive(TIMEOUT);
            if (message == null || !message.getText().equals("" + i)) {
                throw new AssertionError("want message " + i + ", got " + message);
            }
            if (i % 100 == 99 && session.getTransacted()) {
                session.commit();
            } else if (i % 100 == 99) {
                message.acknowledge();
            }
        }
    }

    private void failOnce(int mode, String options) throws Exception {
        Session session = start(mode, options);
        BlockingQueue<String> completed = new LinkedBlockingQueue<>();
        AtomicBoolean failed = new AtomicBoolean();
        session.createConsumer(fill(0, 3)).setMessageListener(message -> {
            try {
                boolean fails = !failed.getAndSet(true);
                if (fails && !session.getTransacted()) {
                    throw new IllegalArgumentException("the first attempt fails");
                } else if (fails) {
                    session.rollback();
                    return;
                } else if (session.getTransacted()) {
                    session.commit();
                }
                completed.add(((TextMessage) message).getText());
            } catch (JMSException e) {
                completed.add(e.toString());
            }
        });
        List<String> order = new ArrayList<>();
        for (int i = 0; i < 3; i++) {
            order.add(completed.poll(TIMEOUT, TimeUnit.MILLISECONDS));
        }
        if (!order.equals(List.of("0", "1", "2"))) {
            throw new AssertionError("completed " + order);
        }
    }
}
