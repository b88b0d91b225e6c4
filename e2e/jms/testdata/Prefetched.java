import java.net.*;
import java.util.Arrays;
import java.util.HashSet;
import java.util.Set;
import javax.jms.*;
import org.apache.activemq.ActiveMQConnectionFactory;

/** Tests that one bad job does not fail the jobs that were prefetched behind it, with either client. */
public class Prefetched extends Suite {
    private static final int JOBS = 100, MAX_REDELIVERIES = 2;

    public void crashTransacted() throws Exception {
        crash(Session.SESSION_TRANSACTED, false);
    }

    public void crashClientAcknowledge() throws Exception {
        crash(Session.CLIENT_ACKNOWLEDGE, false);
    }

    public void crashDurableTransacted() throws Exception {
        crash(Session.SESSION_TRANSACTED, true);
    }

    public void crashDurableClientAcknowledge() throws Exception {
        crash(Session.CLIENT_ACKNOWLEDGE, true);
    }

    /** The first job outlasts the broker's ack_timeout several times, while the client keeps reconnecting. */
    public void slowJob() throws Exception {
        fill(false);
        Session session = session(start("failover:(" + url + ")"), Session.SESSION_TRANSACTED);
        MessageConsumer consumer = consumer(session, false);
        expect(consumer, "0"); // Spring's listener container also calls receive
        Thread.sleep(Long.getLong("pause"));
        session.rollback(); // the transaction has ended with its connection
        Set<String> left = new HashSet<>(Arrays.asList(numbers(JOBS)).subList(1, JOBS));
        while (!left.isEmpty()) {
            String job = ((TextMessage) receive(consumer)).getText();
            try {
                session.commit();
                left.remove(job);
            } catch (TransactionRolledBackException e) {
                // The last timeout has interrupted this job, so it is delivered again.
            }
        }
    }

    public void closeQueueWorker() throws Exception {
        closeRepeatedly(false);
    }

    public void closeDurableWorker() throws Exception {
        closeRepeatedly(true);
    }

    /** The worker closes its connection after one job, and after a second consumer has received a later message. */
    private void closeRepeatedly(boolean durable) throws Exception {
        fill(durable);
        for (int job = 0; job < 10; job++) {
            try (Connection connection = start(url)) {
                Session session = session(connection, Session.SESSION_TRANSACTED);
                MessageConsumer consumer = consumer(session, durable);
                equal(1, expect(consumer, Integer.toString(job)).getIntProperty("JMSXDeliveryCount"));
                session.commit();
                Session other = session(connection, Session.AUTO_ACKNOWLEDGE);
                Destination events = other.createQueue(name + ".events");
                send(other, events, "event");
                expect(other.createConsumer(events), "event");
            }
        }
    }

    /** The worker loses its connection whenever it gets the first job. */
    private void crash(int mode, boolean durable) throws Exception {
        fill(durable);
        URI broker = URI.create(url);
        for (int delivery = 1; delivery <= MAX_REDELIVERIES + 1; delivery++) {
            try (var proxy = new ServerSocket(0, 1, InetAddress.getLoopbackAddress());
                 Socket upstream = new Socket(broker.getHost(), broker.getPort())) {
                background(() -> {
                    try (Socket client = proxy.accept()) {
                        background(() -> client.getInputStream().transferTo(upstream.getOutputStream()));
                        upstream.getInputStream().transferTo(client.getOutputStream());
                    }
                });
                Connection connection = start(broker.getScheme() + "://127.0.0.1:" + proxy.getLocalPort());
                equal(delivery, expect(consumer(session(connection, mode), durable), "0").getIntProperty("JMSXDeliveryCount"));
            }
            awaitDisconnect();
        }
        Session session = session(start(url), mode);
        MessageConsumer consumer = consumer(session, durable);
        Message message = receive(consumer);
        if (((TextMessage) message).getText().equals("0")) { // ActiveMQ's client applies its limit only in a transaction
            equal(Session.CLIENT_ACKNOWLEDGE, mode);
            message = receive(consumer);
        }
        equal("1", ((TextMessage) message).getText());
        equal(2, message.getIntProperty("JMSXDeliveryCount"));
        check(message.getJMSRedelivered(), "not marked as redelivered");
        expect(consumer, Arrays.copyOfRange(numbers(JOBS), 2, JOBS));
    }

    private void fill(boolean durable) throws Exception {
        try (Connection connection = start(url)) {
            Session session = session(connection, Session.SESSION_TRANSACTED);
            consumer(session, durable).close();
            send(session, durable ? session.createTopic(name) : session.createQueue(name), numbers(JOBS));
            session.commit();
        }
        awaitDisconnect();
    }

    private void awaitDisconnect() throws Exception {
        eventually("the end of the connection", () -> !admin("/api/v1/connections").contains('"' + name + '"'));
    }

    private Connection start(String url) throws JMSException {
        ConnectionFactory factory = Qpid.handles(url)
            ? Qpid.factory(url + "?jms.redeliveryPolicy.maxRedeliveries=" + MAX_REDELIVERIES)
            : new ActiveMQConnectionFactory(url + "?jms.redeliveryPolicy.maximumRedeliveries=" + MAX_REDELIVERIES);
        Connection connection = factory.createConnection();
        connection.setClientID(name);
        connection.start();
        return connection;
    }

    private MessageConsumer consumer(Session session, boolean durable) throws JMSException {
        return durable ? session.createDurableSubscriber(session.createTopic(name), name) : session.createConsumer(session.createQueue(name));
    }

    private static void background(Action action) {
        new Thread(() -> {
            try {
                action.run();
            } catch (Exception e) {
                // The test has closed the socket.
            }
        }).start();
    }
}
