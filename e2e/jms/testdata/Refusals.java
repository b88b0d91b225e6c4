import java.net.Socket;
import java.net.URI;
import java.net.URL;
import java.util.concurrent.*;
import javax.jms.*;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import org.apache.activemq.ActiveMQSession;
import org.apache.activemq.ActiveMQXAConnectionFactory;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.command.XATransactionId;

/** Tests that unsupported features, exceeded limits and malformed input cause clear errors. */
public class Refusals extends Suite {
    /** Requires the action to fail and the session to remain usable. */
    private void refused(Session session, String text, Action action) throws JMSException {
        fails(JMSException.class, text, action);
        send(session, queue, "still usable");
        expectRemaining("still usable");
    }

    public void twoPhaseCommit() throws Exception {
        XAConnection connection = new ActiveMQXAConnectionFactory(url).createXAConnection();
        XATransactionId id = new XATransactionId();
        id.setGlobalTransactionId(new byte[] {1});
        id.setBranchQualifier(new byte[] {2});
        XASession session = connection.createXASession();
        XAResource resource = session.getXAResource();
        resource.start(id, XAResource.TMNOFLAGS);
        send(session, queue, "prepared");
        resource.end(id, XAResource.TMSUCCESS);
        try {
            resource.prepare(id);
            check(false, "the prepare succeeded");
        } catch (XAException e) {
            equal(XAException.XA_RBROLLBACK, e.errorCode);
        }
        equal(0, resource.recover(XAResource.TMSTARTRSCAN).length);
        connection.close();
        expectRemaining();
    }

    /** The client skips the listener of a session that was just closed, and acknowledges without a transaction. */
    public void acknowledgementFromClosedContainerSession() throws Exception {
        send(session(), queue, "unprocessed");
        Connection connection = connect();
        ActiveMQSession session = (ActiveMQSession) session(connection, Session.SESSION_TRANSACTED);
        session.setMessageListener(message -> {});
        XATransactionId id = new XATransactionId();
        id.setGlobalTransactionId(new byte[] {3});
        id.setBranchQualifier(new byte[] {4});
        CompletableFuture<Void> delivered = new CompletableFuture<>();
        session.setDeliveryListener(new ActiveMQSession.DeliveryListener() {
            public void beforeDelivery(ActiveMQSession s, Message message) {
                try {
                    s.getTransactionContext().start(id, XAResource.TMNOFLAGS);
                    s.dispose();
                } catch (Exception e) {
                    delivered.completeExceptionally(e);
                }
            }

            public void afterDelivery(ActiveMQSession s, Message message) { delivered.complete(null); }
        });
        connection.createConnectionConsumer(queue, null, () -> new ServerSession() {
            public Session getSession() { return session; }
            public void start() { new Thread(session).start(); }
        }, 1);
        delivered.get(TIMEOUT, TimeUnit.MILLISECONDS);
        connection.close();
        expectRemaining("unprocessed");
    }

    public void blobMessage() throws Exception {
        ActiveMQSession session = (ActiveMQSession) session();
        refused(session, "Blob", () -> send(session, queue, session.createBlobMessage(new URL("http://127.0.0.1/blob"))));
    }

    public void wildcardQueueConsumer() throws Exception {
        Session session = session();
        refused(session, "wildcard", () -> session.createConsumer(new ActiveMQQueue("orders.>")));
    }

    public void compositeQueueConsumer() throws Exception {
        Session session = session();
        refused(session, "composite", () -> session.createConsumer(new ActiveMQQueue("a,b")));
    }

    public void repeatingSchedule() throws Exception {
        Session session = session();
        refused(session, "AMQ_SCHEDULED", () -> send(session, queue, text(session, "x", "AMQ_SCHEDULED_CRON", "* * * * *", "AMQ_SCHEDULED_REPEAT", 9)));
    }

    /** The broker's configuration limits this queue to one message. */
    public void fullQueue() throws Exception {
        Session session = session();
        send(session, queue, "fits");
        fails(ResourceAllocationException.class, "", () -> send(session, queue, "overflows"));

        Connection connection = connect("jms.useAsyncSend=true");
        CompletableFuture<JMSException> reported = new CompletableFuture<>();
        connection.setExceptionListener(reported::complete);
        session(connection, Session.AUTO_ACKNOWLEDGE).createProducer(queue).send(session.createTextMessage("overflows"));
        reported.get(TIMEOUT, TimeUnit.MILLISECONDS);

        Session transacted = session(Session.SESSION_TRANSACTED);
        Queue other = new ActiveMQQueue(name + ".other");
        send(transacted, other, "part of a failed transaction");
        send(transacted, queue, "overflows");
        fails(JMSException.class, "", transacted::commit);
        send(session, other, "end");
        expect(session.createConsumer(other), "end");
    }

    public void oversizedMessageOnFailoverConnection() throws Exception {
        url = "failover:(" + url + ")";
        Session session = session(), transacted = session(Session.SESSION_TRANSACTED);
        BytesMessage large = session.createBytesMessage();
        large.writeBytes(new byte[18 << 20]);
        refused(session, "max_message_size", () -> send(session, queue, large));
        send(transacted, queue, "rolled back");
        send(transacted, queue, large);
        refused(session, "max_message_size", transacted::commit);
    }

    public void deletedQueueClosesOnlyItsConsumer() throws Exception {
        Connection connection = connect();
        CompletableFuture<JMSException> reported = new CompletableFuture<>();
        connection.setExceptionListener(reported::complete);
        Session session = session(connection, Session.AUTO_ACKNOWLEDGE);
        MessageConsumer consumer = session.createConsumer(queue);
        var request = (java.net.HttpURLConnection) new URL("http://" + System.getProperty("admin") + "/api/v1/queues/" + name).openConnection();
        request.setRequestMethod("DELETE");
        equal(204, request.getResponseCode());
        check(reported.get(TIMEOUT, TimeUnit.MILLISECONDS) instanceof InvalidDestinationException, "got " + reported.get());
        refused(session, "closed", () -> {
            consumer.receive(TIMEOUT); // returns null if the consumer is closed while it waits
            consumer.receiveNoWait();
        });
    }

    public void malformedInputClosesOnlyItsConnection() throws Exception {
        Session session = session();
        URI broker = URI.create(url);
        for (byte[] frame : new byte[][] {{127, -1, -1, -1, 1}, {0, 0, 0, 2, 1, 0}, {0, 0, 0, 1, 99}}) {
            try (Socket socket = new Socket(broker.getHost(), broker.getPort())) {
                socket.setSoTimeout((int) TIMEOUT);
                socket.getOutputStream().write(frame);
                socket.getInputStream().readAllBytes();
            } catch (java.net.SocketException reset) {
                // A reset also means that the broker closed the connection.
            }
        }
        send(session, queue, "unaffected");
        expectRemaining("unaffected");
    }

    public void xpathSelector() throws Exception {
        Session session = session();
        refused(session, "XPath", () -> session.createConsumer(queue, "XPATH '/order'"));
    }
}
