import java.util.HashSet;
import java.util.Set;
import javax.jms.*;
import org.apache.activemq.command.ActiveMQQueue;

/**
 * Tests of a cluster with three shards. The system property "shards" lists one URL for each. Policies place the queues
 * "on1.*" on shard 1, "on2.*" on shard 2 and "partitioned.*" on all shards.
 */
public class Shards extends Suite {
    private static final String[] URLS = System.getProperty("shards").split(",");
    private static final String[] PLACEMENTS = {"on0.", "on1.", "on2.", "partitioned."};

    private Session sessionOn(int shard, int mode, String... options) throws JMSException {
        url = URLS[shard % URLS.length];
        return session(mode, options);
    }

    /** Rejects a message that is stored on each shard, through a node of each shard. */
    public void poisonReachesTheDefaultDeadLetterQueue() throws Exception {
        Set<String> missing = new HashSet<>();
        for (int shard = 0; shard < URLS.length; shard++) {
            Session producer = sessionOn(shard + 1, Session.AUTO_ACKNOWLEDGE);
            Session session = sessionOn(shard, Session.CLIENT_ACKNOWLEDGE, "jms.redeliveryPolicy.maximumRedeliveries=0");
            for (String placement : PLACEMENTS) {
                Queue source = new ActiveMQQueue(placement + name + shard);
                send(producer, source, source.getQueueName());
                expect(session.createConsumer(source), source.getQueueName());
                session.recover();
                missing.add(source.getQueueName());
            }
        }
        MessageConsumer dead = sessionOn(1, Session.AUTO_ACKNOWLEDGE).createConsumer(new ActiveMQQueue("ActiveMQ.DLQ"));
        while (!missing.isEmpty()) {
            TextMessage message = (TextMessage) dead.receive(TIMEOUT);
            check(message != null, "not dead-lettered: " + missing);
            check(missing.remove(message.getText()), "unexpected dead letter " + message.getText());
            check(message.getStringProperty("dlqDeliveryFailureCause").contains("RedeliveryPolicy"), "no cause in " + message);
        }
    }

    public void requestAndReplyWithTemporaryQueue() throws Exception {
        requestAndReply(Session::createTemporaryQueue);
    }

    public void requestAndReplyWithTemporaryTopic() throws Exception {
        requestAndReply(Session::createTemporaryTopic);
    }

    private interface ReplyAddress {
        Destination create(Session session) throws JMSException;
    }

    /** Tries every combination of the requester's shard, the responder's shard and the placement of the request queue. */
    private void requestAndReply(ReplyAddress address) throws Exception {
        for (int from = 0; from < URLS.length; from++) {
            Session requester = sessionOn(from, Session.AUTO_ACKNOWLEDGE);
            Destination replyTo = address.create(requester);
            MessageConsumer replies = requester.createConsumer(replyTo);
            for (int to = 0; to < URLS.length; to++) {
                Session responder = sessionOn(to, Session.AUTO_ACKNOWLEDGE);
                for (String placement : PLACEMENTS) {
                    Queue requests = new ActiveMQQueue(placement + name + from + to);
                    Message request = requester.createTextMessage("ping");
                    request.setJMSReplyTo(replyTo);
                    send(requester, requests, request);

                    Message received = expect(responder.createConsumer(requests), "ping");
                    Message reply = responder.createTextMessage("pong");
                    reply.setJMSCorrelationID(received.getJMSMessageID());
                    send(responder, received.getJMSReplyTo(), reply);
                    equal(request.getJMSMessageID(), expect(replies, "pong").getJMSCorrelationID());
                }
            }
        }
    }
}
