import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import javax.jms.*;

/** Tests of clients that reconnect with a failover: URL. A proxy breaks their connections. */
public class Failover extends Suite {
    private final AtomicBoolean dropNextResponse = new AtomicBoolean();
    private final AtomicInteger accepted = new AtomicInteger();

    /** Returns a session that connects through a new proxy. */
    private Session proxiedSession(int mode, String... options) throws Exception {
        URI broker = URI.create(url);
        ServerSocket listener = new ServerSocket(0, 10, InetAddress.getLoopbackAddress());
        background(() -> {
            while (true) {
                Socket client = listener.accept(), server = new Socket(broker.getHost(), broker.getPort());
                accepted.incrementAndGet();
                background(() -> copy(client, server, new AtomicBoolean()));
                background(() -> copy(server, client, dropNextResponse));
            }
        });
        // Without advisories and keep-alives, the broker sends only responses and messages.
        url = "failover:(tcp://127.0.0.1:" + listener.getLocalPort() + "?wireFormat.maxInactivityDuration=0)";
        Session session = session(mode, "jms.watchTopicAdvisories=false&timeout=" + TIMEOUT + String.join("", options));
        url = broker.toString();
        return session;
    }

    private static void copy(Socket from, Socket to, AtomicBoolean drop) throws IOException {
        try (from; to) {
            byte[] buffer = new byte[8192];
            for (int n; (n = from.getInputStream().read(buffer)) > 0 && !drop.getAndSet(false); ) {
                to.getOutputStream().write(buffer, 0, n);
            }
        }
    }

    private static void background(Action action) {
        new Thread(() -> {
            try {
                action.run();
            } catch (Exception closed) {
                // The other direction of the proxy closed the sockets.
            }
        }).start();
    }

    /** Sends a message and loses the broker's response, so the client reconnects and sends the message again. */
    private void sendWithReplay(Session session, MessageProducer producer, String text) throws JMSException {
        int before = accepted.get();
        dropNextResponse.set(true);
        producer.send(session.createTextMessage(text));
        check(accepted.get() > before, "the client did not reconnect");
    }

    public void replayedSendIsStoredOnce() throws Exception {
        Session session = proxiedSession(Session.AUTO_ACKNOWLEDGE);
        MessageProducer producer = session.createProducer(queue);
        for (String text : numbers(5)) {
            sendWithReplay(session, producer, text);
        }
        expectRemaining(numbers(5));
    }

    public void replayedPublishIsStoredOnce() throws Exception {
        MessageConsumer subscriber = session("jms.clientID=" + name).createDurableSubscriber(topic, "s");
        Session session = proxiedSession(Session.AUTO_ACKNOWLEDGE);
        sendWithReplay(session, session.createProducer(topic), "once");
        send(session, topic, "end");
        expect(subscriber, "once", "end");
    }

    public void openTransactionIsReplayed() throws Exception {
        Session session = proxiedSession(Session.SESSION_TRANSACTED, "&jms.alwaysSyncSend=true");
        MessageProducer producer = session.createProducer(queue);
        producer.send(session.createTextMessage("before"));
        sendWithReplay(session, producer, "during");
        session.commit();
        expectRemaining("before", "during");
    }

    public void consumersAreRestored() throws Exception {
        Session session = proxiedSession(Session.AUTO_ACKNOWLEDGE, "&jms.clientID=" + name);
        Queue temporary = session.createTemporaryQueue();
        MessageConsumer fromQueue = session.createConsumer(queue), fromTemporary = session.createConsumer(temporary);
        MessageConsumer durable = session.createDurableSubscriber(topic, "s");
        sendWithReplay(session, session.createProducer(session.createQueue(name + ".other")), "reconnect");
        send(session, queue, "queue");
        send(session, temporary, "temporary");
        send(session, topic, "topic");
        expect(fromQueue, "queue");
        expect(fromTemporary, "temporary");
        expect(durable, "topic");
    }

    public void unacknowledgedMessageSurvivesReconnect() throws Exception {
        send(session(), queue, "held");
        Session session = proxiedSession(Session.CLIENT_ACKNOWLEDGE);
        MessageConsumer consumer = session.createConsumer(queue);
        expect(consumer, "held");
        sendWithReplay(session, session.createProducer(session.createQueue(name + ".other")), "reconnect");
        expect(consumer, "held").acknowledge();
        session.close();
        expectRemaining();
    }
}
