import java.util.List;
import java.util.concurrent.*;
import javax.jms.*;
import org.apache.activemq.ActiveMQConnection;
import org.apache.activemq.ActiveMQMessageConsumer;
import org.apache.activemq.advisory.*;
import org.apache.activemq.command.*;

/** Tests of ActiveMQ's extensions for monitoring: advisories, statistics destinations and selectors on all headers. */
public class Tools extends Suite {
    private static Object subject(MessageConsumer advisories) throws JMSException {
        return ((ActiveMQMessage) receive(advisories)).getDataStructure();
    }

    public void destinationSource() throws Exception {
        Session session = session();
        send(session, queue, "exists");
        session.createConsumer(topic);
        TemporaryQueue temporary = session.createTemporaryQueue();
        ActiveMQConnection connection = connect();
        DestinationSource source = connection.getDestinationSource();
        eventually("the existing destinations", () -> source.getQueues().contains(queue) && source.getTopics().contains(topic)
            && source.getTemporaryQueues().contains(temporary));
        ActiveMQQueue added = new ActiveMQQueue(name + ".added");
        send(session, added, "new");
        eventually("the new queue", () -> source.getQueues().contains(added));
        connection.destroyDestination(added);
        temporary.delete();
        eventually("the removals", () -> !source.getQueues().contains(added) && !source.getTemporaryQueues().contains(temporary));
    }

    public void consumerEventSource() throws Exception {
        ActiveMQMessageConsumer consumer = (ActiveMQMessageConsumer) session().createConsumer(queue, "a = 1");
        BlockingQueue<ConsumerEvent> events = new LinkedBlockingQueue<>();
        ConsumerEventSource source = new ConsumerEventSource(connect(), queue);
        source.setConsumerListener(events::add);
        source.start();
        ConsumerStartedEvent started = (ConsumerStartedEvent) events.poll(TIMEOUT, TimeUnit.MILLISECONDS);
        equal(consumer.getConsumerId(), started.getConsumerId());
        equal("a = 1", started.getConsumerInfo().getSelector());
        equal(1, started.getConsumerCount());
        consumer.close();
        ConsumerEvent stopped = started;
        while (stopped.isStarted()) {
            stopped = events.poll(TIMEOUT, TimeUnit.MILLISECONDS);
        }
        equal(consumer.getConsumerId(), stopped.getConsumerId());
        equal(0, stopped.getConsumerCount());
    }

    public void connectionAdvisories() throws Exception {
        MessageConsumer advisories = session().createConsumer(AdvisorySupport.getConnectionAdvisoryTopic());
        ActiveMQConnection connection = connect("jms.clientID=" + name);
        ConnectionId id = connection.getConnectionInfo().getConnectionId();
        while (!(subject(advisories) instanceof ConnectionInfo info && info.getConnectionId().equals(id) && name.equals(info.getClientId()))) {}
        connection.close();
        while (!(subject(advisories) instanceof RemoveInfo removal && removal.getObjectId().equals(id))) {}
    }

    public void temporaryQueueAdvisory() throws Exception {
        ActiveMQConnection connection = connect();
        Session session = session(connection, Session.AUTO_ACKNOWLEDGE);
        MessageConsumer advisories = session.createConsumer(AdvisorySupport.TEMP_QUEUE_ADVISORY_TOPIC);
        TemporaryQueue temporary = session.createTemporaryQueue();
        DestinationInfo info;
        do {
            info = (DestinationInfo) subject(advisories);
        } while (!info.getDestination().equals(temporary));
        equal(connection.getConnectionInfo().getConnectionId(), info.getConnectionId());
    }

    public void deadLetter() throws Exception {
        MessageConsumer advisories = session().createConsumer(AdvisorySupport.getMessageDLQdAdvisoryTopic((ActiveMQQueue) queue));
        Session session = session(Session.SESSION_TRANSACTED, "jms.redeliveryPolicy.maximumRedeliveries=0");
        TextMessage sent = text(session, "poison", "color", "red");
        sent.setJMSReplyTo(new ActiveMQQueue("done"));
        send(session, queue, sent);
        session.commit();
        String own = "JMSDestination = 'queue://" + name + "'";
        equal(sent.getStringProperty("JMSXProducerTXID"), expect(session.createConsumer(queue, own), "poison").getStringProperty("JMSXProducerTXID"));
        session.rollback();
        ActiveMQMessage original = (ActiveMQMessage) subject(advisories);
        equal(sent.getJMSMessageID(), original.getJMSMessageID());
        equal("red", original.getStringProperty("color"));
        for (String selector : List.of("JMSReplyTo = 'queue://done'", "JMSExpiration = 0", "JMSRedelivered = false", "JMSXDeliveryCount > 0",
                "REGEX('^java.*', dlqDeliveryFailureCause)", "JMSActiveMQBrokerInTime > 0")) {
            equal(List.of("poison"), browse(session().createBrowser(new ActiveMQQueue("ActiveMQ.DLQ"), own + " AND " + selector)));
        }
    }

    public void browserHidesScheduledMessages() throws Exception {
        Session session = session();
        send(session, queue, text(session, "later", "AMQ_SCHEDULED_DELAY", 3_600_000L));
        for (String group : List.of("a", "b", "c", "a")) {
            send(session, queue, text(session, group, "JMSXGroupID", group));
        }
        equal(List.of("a", "b", "c", "a"), browse(session.createBrowser(queue)));
    }

    public void statistics() throws Exception {
        Session session = session();
        send(session, queue, "1", "2");
        TemporaryQueue replies = session.createTemporaryQueue();
        MessageConsumer consumer = session.createConsumer(replies);
        for (String subject : List.of("Destination." + name, "Broker")) {
            javax.jms.Message request = session.createMessage();
            request.setJMSReplyTo(replies);
            request.setJMSCorrelationID(subject);
            send(session, new ActiveMQQueue("ActiveMQ.Statistics." + subject), request);
        }
        MapMessage reply = (MapMessage) receive(consumer);
        equal("queue://" + name, reply.getString("destinationName"));
        equal(2L, reply.getObject("size"));
        equal(0L, reply.getObject("consumerCount"));
        reply = (MapMessage) receive(consumer);
        equal("Broker", reply.getJMSCorrelationID());
        check(reply.getLong("enqueueCount") >= 2, "the broker counts fewer messages than the queue");
    }
}
