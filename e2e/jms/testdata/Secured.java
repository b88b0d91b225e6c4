import javax.jms.*;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.command.ActiveMQTopic;

/** Tests of TLS, users, ACLs and quotas. testSecurity configures the broker. */
public class Secured extends Suite {
    private static final String ALICE = "jms.userName=alice&jms.password=secret";

    public void wrongPassword() {
        fails(JMSSecurityException.class, "", () -> connect("jms.userName=alice&jms.password=wrong"));
        fails(JMSSecurityException.class, "", () -> connect());
    }

    public void brokerSetsUserId() throws Exception {
        Session session = session(ALICE);
        Queue allowed = new ActiveMQQueue("alice.id");
        send(session, allowed, text(session, "hello", "JMSXUserID", "forged"));
        equal("alice", expect(session.createConsumer(allowed), "hello").getStringProperty("JMSXUserID"));
    }

    public void accessControl() throws Exception {
        Session session = session(ALICE);
        MessageProducer anonymous = session.createProducer(null);
        for (Destination denied : new Destination[] {queue, topic}) {
            fails(JMSSecurityException.class, "", () -> anonymous.send(denied, session.createTextMessage("denied")));
            fails(JMSSecurityException.class, "", () -> session.createConsumer(denied));
        }
        fails(JMSSecurityException.class, "", () -> browse(session.createBrowser(queue)));
        Topic allowed = new ActiveMQTopic("alice.news");
        MessageConsumer consumer = session.createConsumer(allowed);
        anonymous.send(allowed, session.createTextMessage("allowed"));
        expect(consumer, "allowed");
    }

    public void connectionQuota() throws Exception {
        connect("jms.userName=bob&jms.password=secret");
        fails(JMSException.class, "quota", () -> connect("jms.userName=bob&jms.password=secret"));
    }
}
