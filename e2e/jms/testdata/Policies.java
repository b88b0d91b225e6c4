import javax.jms.*;
import org.apache.activemq.command.ActiveMQQueue;

/** Tests of the dead-letter policies that TestFeatures configures. */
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
}
