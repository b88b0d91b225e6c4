import javax.jms.*;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.command.ActiveMQTopic;

/** The Java side of testOtherProtocols, which runs the steps separately. */
public class Interop extends Suite {
    private static final byte[] BINARY = {0, -1, -2};

    private MessageConsumer subscribe(Session session) throws JMSException {
        return session.createDurableSubscriber(new ActiveMQTopic("from.mqtt"), "s");
    }

    public void sendToOthers() throws Exception {
        Session session = session("jms.clientID=interop", "jms.useCompression=true");
        subscribe(session).close();
        for (Destination to : new Destination[] {new ActiveMQQueue("to-sqs"), new ActiveMQQueue("to-stomp"), new ActiveMQTopic("to.mqtt")}) {
            send(session, to, text(session, "é\uD83D\uDE00", "color", "red", "size", 42));
            if (!to.equals(new ActiveMQQueue("to-sqs"))) {
                BytesMessage bytes = session.createBytesMessage();
                bytes.writeBytes(BINARY);
                send(session, to, bytes);
            }
        }
    }

    public void receiveFromOthers() throws Exception {
        Session session = session("jms.clientID=interop");
        Message fromSqs = expect(session.createConsumer(new ActiveMQQueue("from-sqs")), "é\uD83D\uDE00");
        equal("red", fromSqs.getStringProperty("color"));
        equal(42, fromSqs.getIntProperty("size"));
        for (MessageConsumer consumer : new MessageConsumer[] {session.createConsumer(new ActiveMQQueue("from-stomp")), subscribe(session)}) {
            equal("red", expect(consumer, "é\uD83D\uDE00").getStringProperty("color"));
            BytesMessage bytes = (BytesMessage) receive(consumer);
            byte[] body = new byte[(int) bytes.getBodyLength()];
            bytes.readBytes(body);
            equal(BINARY, body);
        }
    }

    public void connectionListAndMetrics() throws Exception {
        connect("jms.clientID=" + name);
        String connections = admin("/api/v1/connections");
        check(connections.contains(name) && connections.contains("openwire"), "the connection is not listed: " + connections);
        check(admin("/metrics").contains("openwire"), "there are no OpenWire metrics");
    }

    public void advisories() throws Exception {
        Session session = session();
        MessageConsumer advisories = session.createConsumer(new ActiveMQTopic("ActiveMQ.Advisory.Consumer.Queue." + name));
        session.createConsumer(queue);
        receive(advisories);
    }
}
