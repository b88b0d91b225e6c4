import java.util.ArrayList;
import java.util.List;
import javax.jms.*;
import org.apache.activemq.ActiveMQConnection;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.command.ActiveMQQueue;

/** Tests of the broker's backoff. TestBackoffSurvivesFailover shortens the delays of configs/activemq.yaml. */
public class Redelivery extends Suite {
    public void brokerRetries() throws Exception {
        alwaysRollBack(0, queue);
    }

    public void clientAndBrokerRetry() throws Exception {
        alwaysRollBack(6, queue);
    }

    public void durableSubscriber() throws Exception {
        alwaysRollBack(0, topic);
    }

    /** A failover can repeat a delivery, but must neither shorten a delay nor start the schedule again. */
    private void alwaysRollBack(int maximumRedeliveries, Destination to) throws Exception {
        ActiveMQConnectionFactory factory = new ActiveMQConnectionFactory(System.getProperty("user"), System.getProperty("password"), url);
        factory.getRedeliveryPolicy().setMaximumRedeliveries(maximumRedeliveries);
        factory.getRedeliveryPolicy().setInitialRedeliveryDelay(10);
        factory.getRedeliveryPolicy().setRedeliveryDelay(10);
        factory.setClientID(name);
        try (ActiveMQConnection connection = (ActiveMQConnection) factory.createConnection()) {
            connection.start();
            Session session = session(connection, Session.SESSION_TRANSACTED), other = session(connection, Session.AUTO_ACKNOWLEDGE);
            MessageConsumer consumer = to == topic ? session.createDurableSubscriber(topic, name) : session.createConsumer(to);
            MessageConsumer dead = other.createConsumer(new ActiveMQQueue("ActiveMQ.DLQ"), "test = '" + name + "'");
            Message sent = text(other, "poison", "test", name), deadLetter;
            send(other, to, sent);

            List<Object> delays = new ArrayList<>();
            long rolledBack = 0, deadline = System.currentTimeMillis() + 2 * TIMEOUT;
            while ((deadLetter = dead.receiveNoWait()) == null) {
                check(System.currentTimeMillis() < deadline, "no dead letter after the delays " + delays);
                Message message = consumer.receive(100);
                if (message == null) {
                    continue;
                }
                Long delay = (Long) message.getObjectProperty("redeliveryDelay");
                if (delay != null && delay > 0 && !delays.contains(delay)) {
                    delays.add(delay);
                    long waited = System.currentTimeMillis() - rolledBack;
                    check(waited >= delay - 20, "redelivered after " + waited + " ms, want " + delay); // allow for clock steps
                    check(message.getJMSRedelivered() && message.getIntProperty("JMSXDeliveryCount") > delays.size(), "not counted: " + message);
                }
                equal(sent.getJMSMessageID(), message.getJMSMessageID());
                rolledBack = System.currentTimeMillis();
                session.rollback();
            }
            equal(List.of(200L, 400L, 800L, 1600L, 3200L, 6400L), delays);
            check(deadLetter.getStringProperty("dlqDeliveryFailureCause").contains("RedeliveryPolicy"), "no cause in " + deadLetter);
        }
    }
}
