import javax.jms.*;

/** A quick check of the most common JMS operations. */
public class Smoke extends Suite {
    public void queueWithTransaction() throws Exception {
        Session session = session(Session.SESSION_TRANSACTED);
        send(session, queue, "rolled back");
        session.rollback();
        send(session, queue, "first", "second");
        session.commit();
        expectRemaining("first", "second");
    }

    public void topicWithSelector() throws Exception {
        Session session = session();
        MessageConsumer consumer = session.createConsumer(topic, "size > 1");
        send(session, topic, text(session, "small", "size", 1));
        send(session, topic, text(session, "large", "size", 2));
        equal(2, expect(consumer, "large").getObjectProperty("size"));
    }

    public void requestAndReply() throws Exception {
        Session client = session(), server = session();
        Message request = client.createTextMessage("ping");
        request.setJMSReplyTo(client.createTemporaryQueue());
        send(client, queue, request);
        send(server, expect(server.createConsumer(queue), "ping").getJMSReplyTo(), "pong");
        expect(client.createConsumer(request.getJMSReplyTo()), "pong");
    }
}
