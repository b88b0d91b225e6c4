import javax.jms.*;
import org.apache.activemq.ActiveMQConnection;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.command.ActiveMQTempDestination;
import org.apache.activemq.command.ActiveMQTopic;

/** Tests of topics, subscriptions and temporary destinations. ActiveMQ passes them too. */
public class Topics extends Suite {
    public void everySubscriberGetsLaterMessages() throws Exception {
        Session session = session("jms.prefetchPolicy.all=10");
        send(session, topic, "too early");
        MessageConsumer first = session.createConsumer(topic), second = session.createConsumer(topic);
        send(session(), topic, numbers(50));
        equal(topic, expect(first, numbers(50)).getJMSDestination());
        expect(second, numbers(50));
    }

    public void wildcards() throws Exception {
        Session session = session();
        MessageConsumer one = session.createConsumer(new ActiveMQTopic(name + ".*"));
        MessageConsumer all = session.createConsumer(new ActiveMQTopic(name + ".>"));
        send(session, new ActiveMQTopic(name + ".a.b"), "deep");
        send(session, new ActiveMQTopic(name + ".a"), "shallow");
        equal(new ActiveMQTopic(name + ".a"), expect(one, "shallow").getJMSDestination());
        expect(all, "deep", "shallow");
    }

    public void noLocal() throws Exception {
        Session session = session();
        MessageConsumer consumer = session.createConsumer(topic, null, true);
        send(session, topic, "local");
        send(session(), topic, "remote");
        expect(consumer, "remote");
    }

    public void transactedPublish() throws Exception {
        MessageConsumer consumer = session().createConsumer(topic);
        Session session = session(Session.SESSION_TRANSACTED);
        send(session, topic, "rolled back");
        session.rollback();
        send(session, topic, "committed");
        session.commit();
        expect(consumer, "committed");
    }

    public void durableSubscriptionKeepsMessagesWhileOffline() throws Exception {
        Connection connection = connect("jms.clientID=" + name);
        Session session = session(connection, Session.CLIENT_ACKNOWLEDGE), publisher = session();
        MessageConsumer subscriber = session.createDurableSubscriber(topic, "s");
        send(publisher, topic, "acknowledged", "unacknowledged");
        expect(subscriber, "acknowledged").acknowledge();
        expect(subscriber, "unacknowledged");
        connection.close();
        send(publisher, topic, "offline");
        expect(session("jms.clientID=" + name).createDurableSubscriber(topic, "s"), "unacknowledged", "offline");
    }

    public void unsubscribe() throws Exception {
        Session session = session("jms.clientID=" + name);
        MessageConsumer subscriber = session.createDurableSubscriber(topic, "s");
        fails(JMSException.class, "", () -> session.unsubscribe("s"));
        fails(JMSException.class, "", () -> session.createDurableSubscriber(topic, "s"));
        subscriber.close();
        send(session, topic, "discarded");
        session.unsubscribe("s");
        fails(InvalidDestinationException.class, "", () -> session.unsubscribe("s"));
        subscriber = session.createDurableSubscriber(topic, "s");
        send(session, topic, "fresh");
        expect(subscriber, "fresh");
    }

    public void newSelectorReplacesDurableSubscription() throws Exception {
        Session session = session("jms.clientID=" + name);
        session.createDurableSubscriber(topic, "s", "n = 1", false).close();
        send(session, topic, text(session, "old", "n", 1));
        MessageConsumer subscriber = session.createDurableSubscriber(topic, "s", "n < 3", false);
        send(session, topic, text(session, "filtered", "n", 3));
        send(session, topic, text(session, "new", "n", 2));
        expect(subscriber, "new");
    }

    public void clientIdIsExclusive() throws Exception {
        Connection first = connect("jms.clientID=" + name);
        fails(InvalidClientIDException.class, name, () -> open().setClientID(name));
        first.close();
        open().setClientID(name);
    }

    public void virtualTopic() throws Exception {
        Session session = session();
        Queue a = new ActiveMQQueue("Consumer.A.VirtualTopic.orders"), b = new ActiveMQQueue("Consumer.B.VirtualTopic.orders");
        MessageConsumer online = session.createConsumer(a);
        session.createConsumer(b).close();
        send(session, new ActiveMQTopic("VirtualTopic.orders"), "order");
        expect(online, "order");
        expect(session.createConsumer(b), "order");
    }

    public void requestors() throws Exception {
        Session server = session();
        MessageListener echo = request -> {
            try {
                send(server, request.getJMSReplyTo(), "re: " + ((TextMessage) request).getText());
            } catch (JMSException e) {
                throw new RuntimeException(e);
            }
        };
        server.createConsumer(queue).setMessageListener(echo);
        server.createConsumer(topic).setMessageListener(echo);
        Session client = session();
        for (Destination replyTo : new Destination[] {client.createTemporaryQueue(), client.createTemporaryTopic()}) {
            MessageConsumer replies = client.createConsumer(replyTo);
            for (Destination service : new Destination[] {queue, topic}) {
                Message request = client.createTextMessage("ping");
                request.setJMSReplyTo(replyTo);
                send(client, service, request);
                equal(replyTo, expect(replies, "re: ping").getJMSDestination());
            }
        }
    }

    public void otherConnectionsLearnOfTemporaryDestinations() throws Exception {
        ActiveMQConnection early = connect(), owner = connect();
        Session session = session(owner, Session.AUTO_ACKNOWLEDGE);
        ActiveMQTempDestination deleted = (ActiveMQTempDestination) session.createTemporaryQueue();
        ActiveMQTempDestination abandoned = (ActiveMQTempDestination) session.createTemporaryTopic();
        ActiveMQConnection late = connect();
        eventually("the creation", () -> !early.isDeleted(deleted) && !late.isDeleted(deleted) && !late.isDeleted(abandoned));
        deleted.delete();
        eventually("the deletion", () -> early.isDeleted(deleted) && late.isDeleted(deleted));
        owner.close();
        eventually("the cleanup", () -> late.isDeleted(abandoned));
    }

    public void sendToDeletedTemporaryQueueFails() throws Exception {
        TemporaryQueue temporary = session().createTemporaryQueue();
        Session other = session("jms.watchTopicAdvisories=false");
        send(other, temporary, "accepted");
        temporary.delete();
        fails(JMSException.class, "", () -> send(other, temporary, "rejected"));
    }
}
