import javax.jms.*;
import org.apache.activemq.ActiveMQConnection;
import org.apache.activemq.command.ActiveMQQueue;

/** Tests of dead letters. TestFeatures configures the policies. */
public class Policies extends Suite {
    private void poison(String text, int deliveryMode) throws JMSException {
        Session session = session(Session.SESSION_TRANSACTED, "jms.redeliveryPolicy.maximumRedeliveries=0");
        session.createProducer(queue).send(session.createTextMessage(text), deliveryMode, 4, 0);
        session.commit();
        expect(session.createConsumer(queue), text);
        session.rollback();
        session.close();
    }

    public void ownDeadLetterQueue() throws Exception {
        poison("not persistent", DeliveryMode.NON_PERSISTENT);
        expect(session().createConsumer(new ActiveMQQueue("DLQ." + name)), "not persistent");
        expectRemaining();
    }

    public void discardIsCounted() throws Exception {
        poison("discarded", DeliveryMode.NON_PERSISTENT);
        poison("kept", DeliveryMode.PERSISTENT);
        expect(session().createConsumer(new ActiveMQQueue("DLQ." + name)), "kept");
        expectRemaining();
        eventually("the discard metric", () -> admin("/metrics").lines().anyMatch(l -> l.matches("broker_messages_discarded_total.* 1")));
    }

    public void noPrefetch() throws Exception {
        Session session = session();
        MessageConsumer idle = session.createConsumer(queue);
        send(session, queue, "a", "b", "c");
        expect(session().createConsumer(queue), "a", "b");
        expect(idle, "c");
    }

    public void deadLetteredCopiesAreNotDuplicates() throws Exception {
        ActiveMQConnection connection = connect("jms.clientID=" + name, "jms.redeliveryPolicy.maximumRedeliveries=0");
        Session session = session(connection, Session.SESSION_TRANSACTED);
        MessageConsumer first = session.createDurableSubscriber(topic, "a"), second = session.createDurableSubscriber(topic, "b");
        Message sent = session.createTextMessage("poison");
        send(session(), topic, sent);
        expect(first, "poison");
        expect(second, "poison");
        session.rollback();

        url = "failover:(" + url + ")"; // only a failover connection checks for duplicates
        MessageConsumer dead = session().createConsumer(new ActiveMQQueue("ActiveMQ.DLQ"));
        equal(sent.getJMSMessageID(), expect(dead, "poison").getJMSMessageID());
        equal(sent.getJMSMessageID(), expect(dead, "poison").getJMSMessageID());
    }
}
