import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.*;
import javax.jms.*;
import org.apache.activemq.ActiveMQConnection;
import org.apache.activemq.ActiveMQMessageConsumer;
import org.apache.activemq.ActiveMQSession;
import org.apache.activemq.command.ActiveMQQueue;

/** Tests of queue consumers, acknowledgements and transactions. ActiveMQ passes them too. */
public class Consumers extends Suite {
    private static final String REDELIVER_AT_ONCE =
        "jms.redeliveryPolicy.initialRedeliveryDelay=0&jms.redeliveryPolicy.redeliveryDelay=0";

    /** Consumes more messages than the prefetch limit, so the acknowledgements must restore credit. */
    private void consumeAll(int mode, String... options) throws Exception {
        send(session(), queue, numbers(50));
        Connection connection = open(options);
        ((ActiveMQConnection) connection).getPrefetchPolicy().setQueuePrefetch(10);
        connection.start();
        Session session = session(connection, mode);
        Message last = expect(session.createConsumer(queue), numbers(50));
        if (mode == Session.SESSION_TRANSACTED) {
            session.commit();
        } else if (mode == Session.CLIENT_ACKNOWLEDGE) {
            last.acknowledge();
        }
        connection.close();
        expectRemaining();
    }

    public void autoAcknowledge() throws Exception {
        consumeAll(Session.AUTO_ACKNOWLEDGE);
    }

    public void optimizedAcknowledge() throws Exception {
        consumeAll(Session.AUTO_ACKNOWLEDGE, "jms.optimizeAcknowledge=true");
    }

    public void dupsOkAcknowledge() throws Exception {
        consumeAll(Session.DUPS_OK_ACKNOWLEDGE);
    }

    public void clientAcknowledge() throws Exception {
        consumeAll(Session.CLIENT_ACKNOWLEDGE);
    }

    public void transactionLargerThanPrefetch() throws Exception {
        consumeAll(Session.SESSION_TRANSACTED);
    }

    public void individualAcknowledge() throws Exception {
        Session session = session(ActiveMQSession.INDIVIDUAL_ACKNOWLEDGE);
        send(session, queue, "a", "b", "c");
        expect(session.createConsumer(queue), "a", "b").acknowledge();
        session.close();
        expectRemaining("a", "c");
    }

    public void onlyMessagesThatWereReceivedCountAsRedelivered() throws Exception {
        Session session = session(Session.CLIENT_ACKNOWLEDGE);
        send(session, queue, "acknowledged", "received", "prefetched");
        ActiveMQMessageConsumer first = (ActiveMQMessageConsumer) session.createConsumer(queue);
        expect(first, "acknowledged").acknowledge();
        expect(first, "received");
        eventually("the prefetch", () -> first.getMessageSize() == 1);
        session.close();
        MessageConsumer second = session().createConsumer(queue);
        equal(2, expect(second, "received").getIntProperty("JMSXDeliveryCount"));
        equal(false, expect(second, "prefetched").getJMSRedelivered());
    }

    public void shortLivedConsumersDoNotPoisonMessages() throws Exception {
        Session session = session();
        send(session, queue, numbers(20));
        for (String text : numbers(20)) {
            MessageConsumer consumer = session.createConsumer(queue);
            equal(false, expect(consumer, text).getJMSRedelivered());
            consumer.close();
        }
    }

    public void idleConsumerDoesNotCountDeliveries() throws Exception {
        Session session = session();
        send(session, queue, "prefetched");
        ActiveMQMessageConsumer idle = (ActiveMQMessageConsumer) session.createConsumer(queue);
        eventually("the prefetch", () -> idle.getMessageSize() == 1);
        idle.close();
        equal(false, expect(session.createConsumer(queue), "prefetched").getJMSRedelivered());
    }

    public void recover() throws Exception {
        Session session = session(Session.CLIENT_ACKNOWLEDGE, REDELIVER_AT_ONCE);
        send(session, queue, "a", "b");
        MessageConsumer consumer = session.createConsumer(queue);
        expect(consumer, "a", "b");
        session.recover();
        Message again = expect(consumer, "a", "b");
        equal(true, again.getJMSRedelivered());
        again.acknowledge();
        session.close();
        expectRemaining();
    }

    public void prefetchLimitsDispatch() throws Exception {
        Session session = session("jms.prefetchPolicy.all=2");
        send(session, queue, numbers(5));
        ActiveMQMessageConsumer idle = (ActiveMQMessageConsumer) session.createConsumer(queue);
        eventually("the prefetch", () -> idle.getMessageSize() == 2);
        expect(session().createConsumer(queue), "2", "3", "4");
        expect(idle, "0", "1");
    }

    public void prefetchZero() throws Exception {
        Session session = session("jms.prefetchPolicy.all=0");
        MessageConsumer first = session.createConsumer(queue), second = session.createConsumer(queue);
        equal(null, first.receiveNoWait());
        equal(null, first.receive(50));
        send(session, queue, "a", "b", "c");
        expect(second, "a");
        equal("b", ((TextMessage) first.receive()).getText());
        eventually("a message", () -> second.receiveNoWait() != null);
        FutureTask<Message> waiting = new FutureTask<>(() -> expect(first, "late"));
        new Thread(waiting).start();
        send(session(), queue, "late");
        waiting.get();
    }

    public void browser() throws Exception {
        Session session = session("jms.prefetchPolicy.queueBrowserPrefetch=10");
        equal(List.of(), browse(session.createBrowser(queue)));
        send(session, queue, numbers(150));
        equal(List.of(numbers(150)), browse(session.createBrowser(queue)));
        send(session, queue, text(session, "red", "color", "red"));
        equal(List.of("red"), browse(session.createBrowser(queue, "color = 'red'")));
        equal(false, expect(session.createConsumer(queue), numbers(150)).getJMSRedelivered());
    }

    public void browserWithPrefetchZero() throws Exception {
        Session session = session("jms.prefetchPolicy.all=0");
        send(session, queue, "a", "b");
        equal(List.of("a", "b"), browse(session.createBrowser(queue)));
    }

    public void messageGroupsStayInOrderOnOneConsumer() throws Exception {
        record Delivery(int consumer, Message message) {}
        BlockingQueue<Delivery> deliveries = new LinkedBlockingQueue<>();
        for (int consumer : new int[] {0, 1}) {
            session().createConsumer(queue).setMessageListener(m -> deliveries.add(new Delivery(consumer, m)));
        }
        Session session = session();
        for (int i = 0; i < 40; i++) {
            send(session, queue, text(session, "body", "JMSXGroupID", "g" + i / 2 % 4, "index", i));
        }
        Map<String, Delivery> latest = new HashMap<>();
        for (int i = 0; i < 40; i++) {
            Delivery next = deliveries.poll(TIMEOUT, TimeUnit.MILLISECONDS);
            check(next != null, "only " + i + " messages arrived");
            Delivery previous = latest.put(next.message.getStringProperty("JMSXGroupID"), next);
            if (previous != null) {
                equal(previous.consumer, next.consumer);
                check(previous.message.getIntProperty("index") < next.message.getIntProperty("index"), "out of order");
            }
        }
    }

    public void exclusiveConsumer() throws Exception {
        Queue exclusive = new ActiveMQQueue(name + "?consumer.exclusive=true");
        Session session = session();
        MessageConsumer active = session.createConsumer(exclusive), standby = session().createConsumer(exclusive);
        send(session, queue, numbers(10));
        expect(active, numbers(10));
        active.close();
        send(session, queue, "after");
        expect(standby, "after");
    }

    public void uncommittedSendIsInvisible() throws Exception {
        Session transacted = session(Session.SESSION_TRANSACTED, "jms.alwaysSyncSend=true");
        send(transacted, queue, "pending");
        expectRemaining();
        transacted.commit();
        send(transacted, queue, "abandoned");
        transacted.close();
        expectRemaining("pending");
    }

    public void receiveAndSendInOneTransaction() throws Exception {
        send(session(), queue, "input");
        Session session = session(Session.SESSION_TRANSACTED, REDELIVER_AT_ONCE);
        MessageConsumer consumer = session.createConsumer(queue);
        expect(consumer, "input");
        send(session, queue, "rolled back");
        session.rollback();
        equal(2, expect(consumer, "input").getIntProperty("JMSXDeliveryCount"));
        send(session, queue, "output");
        session.commit();
        session.close();
        expectRemaining("output");
    }

    public void consumerClosesBeforeTransactionEnds() throws Exception {
        send(session(), queue, "committed", "rolled back");
        Session session = session(Session.SESSION_TRANSACTED);
        MessageConsumer consumer = session.createConsumer(queue);
        expect(consumer, "committed");
        consumer.close();
        session.commit();
        consumer = session.createConsumer(queue);
        expect(consumer, "rolled back");
        consumer.close();
        session.rollback();
        expectRemaining("rolled back");
    }

    private void expectDeadLetter() throws JMSException {
        Message dead = expect(session().createConsumer(new ActiveMQQueue("ActiveMQ.DLQ"), "test = '" + name + "'"), "poison");
        String cause = dead.getStringProperty("dlqDeliveryFailureCause");
        check(cause != null && cause.contains("RedeliveryPolicy"), "unexpected cause: " + cause);
    }

    public void destinationInUseIsNotDestroyed() throws Exception {
        Session session = session(Session.CLIENT_ACKNOWLEDGE, "jms.clientID=" + name);
        MessageConsumer consumer = session.createConsumer(queue);
        session.createDurableSubscriber(topic, name).close();
        send(session, queue, "kept");
        expect(consumer, "kept");
        for (Destination destination : new Destination[] {queue, topic}) {
            fails(JMSException.class, "active subscription", () -> connect().destroyDestination((org.apache.activemq.command.ActiveMQDestination) destination));
        }
        session.close();
        expectRemaining("kept");
    }

    /** ActiveMQ's resource adapter does this when a connection with a client ID returns to the pool. */
    public void loginAgainAfterCleanup() throws Exception {
        var connection = open();
        for (String text : numbers(3)) {
            connection.setClientID(name);
            connection.start();
            Session session = session(connection, Session.AUTO_ACKNOWLEDGE);
            Queue temporary = session.createTemporaryQueue();
            send(session, temporary, text);
            expect(session.createConsumer(temporary), text);
            connection.doCleanup(true);
        }
    }

    public void largeTransactions() throws Exception {
        Session session = session(Session.SESSION_TRANSACTED, "jms.clientID=" + name);
        String[] texts = numbers(12_000);
        MessageConsumer consumer = session.createConsumer(queue), subscriber = session.createDurableSubscriber(topic, name);
        send(session, queue, texts);
        send(session, topic, texts);
        session.commit();
        expect(consumer, texts);
        expect(subscriber, texts);
        session.commit();
        session.close();
        expectRemaining();
    }

    public void poisonAfterRollbacks() throws Exception {
        Session producer = session();
        send(producer, queue, text(producer, "poison", "test", name));
        send(producer, queue, "healthy");
        Session session = session(Session.SESSION_TRANSACTED, REDELIVER_AT_ONCE);
        MessageConsumer consumer = session.createConsumer(queue);
        for (int delivery = 1; delivery <= 7; delivery++) {
            equal(delivery, expect(consumer, "poison").getIntProperty("JMSXDeliveryCount"));
            session.rollback();
        }
        expect(consumer, "healthy");
        session.commit();
        session.close();
        expectDeadLetter();
        expectRemaining();
    }

    public void poisonFromFailingListener() throws Exception {
        Session session = session(REDELIVER_AT_ONCE, "jms.redeliveryPolicy.maximumRedeliveries=1");
        send(session, queue, text(session, "poison", "test", name));
        session.createConsumer(queue).setMessageListener(m -> {
            throw new RuntimeException("expected failure");
        });
        expectDeadLetter();
    }

    public void keepAlivesHoldIdleConnection() throws Exception {
        Session session = session("wireFormat.maxInactivityDuration=3000", "wireFormat.maxInactivityDurationInitalDelay=1000",
            "jms.watchTopicAdvisories=false");
        MessageConsumer consumer = session.createConsumer(queue);
        equal(null, consumer.receive(8000));
        send(session, queue, "still connected");
        expect(consumer, "still connected");
    }

    public void clientReordersByPriority() throws Exception {
        Session session = session(Session.SESSION_TRANSACTED, "jms.messagePrioritySupported=true");
        MessageProducer producer = session.createProducer(queue);
        for (int priority : new int[] {1, 9, 5}) {
            producer.send(session.createTextMessage("p" + priority), DeliveryMode.PERSISTENT, priority, 0);
        }
        session.commit();
        ActiveMQMessageConsumer consumer = (ActiveMQMessageConsumer) session.createConsumer(queue);
        eventually("the prefetch", () -> consumer.getMessageSize() == 3);
        expect(consumer, "p9");
        session.commit();
        session.close();
        Session rest = session();
        eventually("the requeue", () -> browse(rest.createBrowser(queue)).equals(List.of("p1", "p5")));
    }

    public void transactedMessageGroup() throws Exception {
        Session session = session(Session.SESSION_TRANSACTED);
        for (String text : numbers(10)) {
            send(session, queue, text(session, text, "JMSXGroupID", "group"));
        }
        session.commit();
        expect(session.createConsumer(queue), numbers(10));
        session.commit();
        session.close();
        expectRemaining();
    }

    public void poisonFromDurableSubscription() throws Exception {
        Session session = session(REDELIVER_AT_ONCE, "jms.redeliveryPolicy.maximumRedeliveries=1", "jms.clientID=" + name);
        session.createDurableSubscriber(topic, "s").setMessageListener(m -> {
            throw new RuntimeException("expected failure");
        });
        Session producer = session();
        send(producer, topic, text(producer, "poison", "test", name));
        expectDeadLetter();
    }
}
