import java.util.Collections;
import java.util.List;
import java.util.Random;
import javax.jms.*;
import org.apache.activemq.command.ActiveMQQueue;

/** Tests of message bodies, headers and properties. ActiveMQ passes them too. */
public class Messages extends Suite {
    private static final String UNICODE = "nul \0, é, € and \uD83D\uDE00";
    /** In properties and maps, the client itself garbles NUL and supplementary characters. */
    private static final String ACCENTED = "é and €";

    private Message roundTrip(Session session, Message message) throws JMSException {
        send(session, queue, message);
        MessageConsumer consumer = session.createConsumer(queue);
        Message received = receive(consumer);
        consumer.close();
        return received;
    }

    private void bodies(String... options) throws Exception {
        Session session = session(options);
        for (String text : new String[] {UNICODE, "", null, UNICODE.repeat(10_000)}) {
            equal(text, ((TextMessage) roundTrip(session, session.createTextMessage(text))).getText());
        }
        for (int size : new int[] {0, 3, 500_000}) {
            byte[] sent = new byte[size], received = new byte[size];
            new Random(size).nextBytes(sent);
            BytesMessage bytes = session.createBytesMessage();
            bytes.writeBytes(sent);
            bytes = (BytesMessage) roundTrip(session, bytes);
            equal((long) size, bytes.getBodyLength());
            bytes.readBytes(received);
            equal(sent, received);
        }

        MapMessage map = session.createMapMessage();
        map.setString("text", ACCENTED);
        map.setLong("number", Long.MIN_VALUE);
        map = (MapMessage) roundTrip(session, map);
        equal(ACCENTED, map.getObject("text"));
        equal(Long.MIN_VALUE, map.getObject("number"));

        StreamMessage stream = session.createStreamMessage();
        stream.writeDouble(1.5);
        stream.writeString(UNICODE);
        stream = (StreamMessage) roundTrip(session, stream);
        equal(1.5, stream.readObject());
        equal(UNICODE, stream.readObject());

        equal(UNICODE, ((ObjectMessage) roundTrip(session, session.createObjectMessage(UNICODE))).getObject());

        Message empty = session.createMessage();
        equal(empty.getClass(), roundTrip(session, empty).getClass());
    }

    public void bodyTypes() throws Exception {
        bodies();
    }

    public void compressedBodyTypes() throws Exception {
        bodies("jms.useCompression=true");
    }

    public void wireFormatVersions() throws Exception {
        for (int version = 9; version <= 12; version++) {
            bodies("wireFormat.version=" + version);
        }
    }

    public void propertiesKeepTheirTypes() throws Exception {
        Object[] properties = {
            "bool", true, "byte", (byte) -1, "short", (short) -2, "int", -3, "long", Long.MAX_VALUE, "float", 0.1f,
            "double", 0.1, "nan", Double.NaN, "string", ACCENTED, "empty", "", "digits", "42", "big", "x".repeat(10_000),
        };
        Session session = session();
        Message message = roundTrip(session, text(session, "body", properties));
        for (int i = 0; i < properties.length; i += 2) {
            equal(properties[i + 1], message.getObjectProperty((String) properties[i]));
        }
        var names = Collections.list((java.util.Enumeration<?>) message.getPropertyNames());
        names.remove("JMSXDeliveryCount"); // the 6.4 client lists it for every message
        equal(properties.length / 2, names.size());
    }

    public void headers() throws Exception {
        Session session = session();
        MessageConsumer consumer = session.createConsumer(queue);
        for (int mode : new int[] {DeliveryMode.PERSISTENT, DeliveryMode.NON_PERSISTENT}) {
            Message sent = text(session, "body", "JMSXGroupID", "group", "JMSXGroupSeq", 3);
            sent.setJMSCorrelationID("correlation");
            sent.setJMSType("type");
            sent.setJMSReplyTo(topic);
            session.createProducer(queue).send(sent, mode, 7, 3_600_000);
            Message got = receive(consumer);
            equal(sent.getJMSMessageID(), got.getJMSMessageID());
            equal(sent.getJMSTimestamp(), got.getJMSTimestamp());
            equal(sent.getJMSExpiration(), got.getJMSExpiration());
            equal("correlation", got.getJMSCorrelationID());
            equal("type", got.getJMSType());
            equal(topic, got.getJMSReplyTo());
            equal(queue, got.getJMSDestination());
            equal(mode, got.getJMSDeliveryMode());
            equal(7, got.getJMSPriority());
            equal(false, got.getJMSRedelivered());
            equal(1, got.getIntProperty("JMSXDeliveryCount"));
            equal("group", got.getStringProperty("JMSXGroupID"));
            equal(3, got.getIntProperty("JMSXGroupSeq"));
        }
    }

    public void selectorOnProperties() throws Exception {
        Session session = session();
        send(session, queue, text(session, "string is no number", "size", "2", "urgent", true));
        send(session, queue, text(session, "not urgent", "size", 2, "urgent", false));
        send(session, queue, text(session, "match", "size", 2, "urgent", true));
        MessageConsumer consumer = session.createConsumer(queue, "size > 1 AND urgent");
        expect(consumer, "match");
        consumer.close();
        expectRemaining("string is no number", "not urgent");
    }

    public void selectorOnHeaders() throws Exception {
        Session session = session();
        send(session, queue, "other");
        Message message = session.createTextMessage("match");
        message.setJMSCorrelationID("c");
        message.setJMSType("t");
        session.createProducer(queue).send(message, DeliveryMode.PERSISTENT, 6, 0);
        expect(session.createConsumer(queue, "JMSMessageID = '" + message.getJMSMessageID() + "' AND JMSTimestamp = "
            + message.getJMSTimestamp() + " AND JMSCorrelationID = 'c' AND JMSType = 't' AND JMSPriority = 6"
            + " AND JMSDeliveryMode = 'PERSISTENT'"), "match");
    }

    /** The broker's configuration enables priorities on this queue. */
    public void priority() throws Exception {
        Session session = session();
        MessageProducer producer = session.createProducer(queue);
        for (int priority : new int[] {4, 0, 9, 5}) {
            producer.send(session.createTextMessage("p" + priority), DeliveryMode.PERSISTENT, priority, 0);
        }
        expectRemaining("p9", "p5", "p4", "p0");
    }

    public void expiredMessageIsNotDelivered() throws Exception {
        Session session = session();
        Message message = session.createTextMessage("expired");
        session.createProducer(queue).send(message, DeliveryMode.NON_PERSISTENT, 4, 50);
        send(session, queue, "alive");
        eventually("the expiry", () -> browse(session.createBrowser(queue)).equals(List.of("alive")));
        expect(session("jms.consumerExpiryCheckEnabled=false").createConsumer(queue), "alive");
    }

    public void messageExpiresInPrefetchBuffer() throws Exception {
        Session session = session("jms.prefetchPolicy.all=1");
        MessageConsumer consumer = session.createConsumer(queue);
        Message message = session.createTextMessage("expired");
        session.createProducer(queue).send(message, DeliveryMode.PERSISTENT, 4, 500);
        send(session, queue, "alive");
        eventually("the expiry", () -> System.currentTimeMillis() > message.getJMSExpiration());
        expect(consumer, "alive");
    }

    public void delay() throws Exception {
        Session session = session();
        MessageConsumer consumer = session.createConsumer(queue);
        send(session, queue, text(session, "in ten minutes", "AMQ_SCHEDULED_DELAY", 600_000L));
        send(session, queue, text(session, "soon", "AMQ_SCHEDULED_DELAY", 200L));
        expect(consumer, "soon");
    }

    public void repeatAfterDelay() throws Exception {
        repeat(queue, Session.AUTO_ACKNOWLEDGE, 300L, 600L, 2, 300, 900, 1500);
    }

    public void repeatWithoutDelay() throws Exception {
        repeat(queue, Session.AUTO_ACKNOWLEDGE, null, 600L, 1, 600, 1200);
    }

    public void repeatWithZeroDelay() throws Exception {
        repeat(queue, Session.AUTO_ACKNOWLEDGE, 0L, 600L, 1, 600, 1200);
    }

    public void repeatWithoutPeriod() throws Exception {
        repeat(queue, Session.AUTO_ACKNOWLEDGE, 300L, null, 2, 300, 300, 300);
    }

    public void repeatWithoutDelayOrPeriod() throws Exception {
        repeat(queue, Session.AUTO_ACKNOWLEDGE, null, null, 2, 0);
    }

    public void periodWithoutRepeat() throws Exception {
        repeat(queue, Session.AUTO_ACKNOWLEDGE, null, 600L, 0, 600);
    }

    public void repeatOnTopicInTransaction() throws Exception {
        repeat(topic, Session.SESSION_TRANSACTED, 300L, 300L, 1, 300, 600);
    }

    /** Sends one scheduled message, and requires one delivery for each of the times, which are lower bounds. */
    private void repeat(Destination to, int mode, Long delay, Long period, int repeats, long... times) throws Exception {
        url = "failover:(" + url + ")"; // only such a client discards duplicates
        MessageConsumer consumer = session().createConsumer(to);
        Session session = session(mode);
        Message message = text(session, "m", "AMQ_SCHEDULED_REPEAT", repeats, "color", "red");
        if (delay != null) {
            message.setLongProperty("AMQ_SCHEDULED_DELAY", delay);
        }
        if (period != null) {
            message.setLongProperty("AMQ_SCHEDULED_PERIOD", period);
        }
        MessageProducer producer = session.createProducer(to);
        producer.setTimeToLive(TIMEOUT);
        producer.send(message);
        producer.send(text(session, "end", "AMQ_SCHEDULED_DELAY", times[times.length - 1] + 5000));
        if (session.getTransacted()) {
            session.commit();
        }
        var ids = new java.util.HashSet<String>();
        for (long time : times) {
            Message copy = expect(consumer, "m");
            check(System.currentTimeMillis() >= message.getJMSTimestamp() + time, "a copy arrived early");
            // A repetition expires by the broker's clock, which rounds down and can be a millisecond behind.
            check(copy.getJMSExpiration() >= message.getJMSExpiration() + time - 1, "a copy expires early");
            check(ids.add(copy.getJMSMessageID()), "two copies have the same ID");
            check(!copy.getJMSRedelivered() && !copy.propertyExists("AMQ_SCHEDULED_PERIOD"), "wrong headers: " + copy);
            equal("red", copy.getStringProperty("color"));
        }
        expect(consumer, "end");
    }

    public void compositeSend() throws Exception {
        Session session = session();
        MessageConsumer subscriber = session.createConsumer(topic);
        send(session, new ActiveMQQueue(name + "," + name + ".copy,topic://" + name), "everywhere");
        expect(subscriber, "everywhere");
        expect(session("jms.checkForDuplicates=false").createConsumer(new ActiveMQQueue(name + ".copy")), "everywhere");
        expectRemaining("everywhere");
    }

    public void asynchronousSendsWithProducerWindow() throws Exception {
        Session session = session("jms.useAsyncSend=true", "jms.producerWindowSize=4096");
        MessageProducer producer = session.createProducer(queue);
        for (String text : numbers(200)) {
            producer.send(session.createTextMessage(text));
        }
        expectRemaining(numbers(200));
    }
}
