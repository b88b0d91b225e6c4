import jakarta.jms.*;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Enumeration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.qpid.jms.JmsConnectionFactory;

/**
 * Runs JMS producers and consumers: Qpid JMS for amqp:// URLs, and otherwise ActiveMQ's client. It reads one command per line,
 * and responds to each with "done" or "failed REASON":
 *
 * <pre>
 * send URL DESTINATION SAMPLE NUMBER   sends a sample message; see create
 * consume URL DESTINATION NAME         starts a consumer, which is durable if the destination is a topic
 * close NAME                           stops a consumer
 * </pre>
 *
 * A consumer prints "received", its name, the message's number, and descriptions of the message and of the sample that was
 * sent. Tabs separate all fields.
 */
public class Clients {
    static final Object[] VALUES = {null, true, (byte) -1, (short) 2, 3, 4L, 5.5f, 6.0, 'c', "\u00e9\u20ac", "x".repeat(300)};
    static final byte[] BYTES = {0, -1, 'a'};
    static final List<String> ADDED = List.of("JMSXDeliveryCount", "NATIVE_MESSAGE_ID", "_AMQ_DUPL_ID", "__AMQ_CID"); // Artemis adds the last three
    static final Map<String, Session> senders = new HashMap<>();
    static final Map<String, Connection> consumers = new HashMap<>();

    public static void main(String[] args) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] fields = line.split("\t");
            try {
                switch (fields[0]) {
                    case "send" -> send(fields[1], fields[2], fields[3], Integer.parseInt(fields[4]));
                    case "consume" -> consume(fields[1], fields[2], fields[3]);
                    default -> consumers.remove(fields[1]).close();
                }
                System.out.println("done");
            } catch (Exception e) {
                System.out.println("failed\t" + e);
            }
        }
        System.exit(0);
    }

    static Destination destination(Session session, String name) throws JMSException {
        return name.startsWith("topic://") ? session.createTopic(name.substring("topic://".length())) : session.createQueue(name);
    }

    static Connection connect(String url) throws JMSException {
        if (url.startsWith("amqp:")) {
            return new JmsConnectionFactory(url + "?jms.validatePropertyNames=false").createConnection("guest", "guest");
        }
        var factory = new ActiveMQConnectionFactory(url);
        factory.setTrustAllPackages(true);
        return factory.createConnection("guest", "guest");
    }

    static void send(String url, String to, String sample, int number) throws JMSException {
        if (!senders.containsKey(url)) {
            senders.put(url, connect(url).createSession(false, Session.AUTO_ACKNOWLEDGE));
        }
        Session session = senders.get(url);
        try (MessageProducer producer = session.createProducer(destination(session, to))) {
            producer.send(create(session, sample, number));
        }
    }

    static void consume(String url, String from, String name) throws JMSException {
        Connection connection = connect(url);
        connection.setClientID(name);
        Session session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
        Destination source = destination(session, from);
        MessageConsumer consumer = source instanceof Topic topic ? session.createDurableSubscriber(topic, "s") : session.createConsumer(source);
        consumer.setMessageListener(message -> {
            String number = "-1", got, want = "";
            try {
                number = message.getStringProperty("number");
                want = describe(create(session, message.getStringProperty("sample"), Integer.parseInt(number)));
                got = describe(message);
            } catch (Exception e) {
                got = e.toString();
            }
            System.out.println(String.join("\t", "received", name, number, got, want));
        });
        consumers.put(name, connection);
        connection.start();
    }

    static Message create(Session session, String sample, int number) throws JMSException {
        Message message = switch (sample) {
            case "text" -> session.createTextMessage("\0\u00e9\uD83D\uDE00 " + number);
            case "empty text" -> session.createTextMessage("");
            case "null text" -> session.createTextMessage();
            case "bytes" -> bytes(session, BYTES);
            case "text as bytes" -> bytes(session, new byte[] {'a'});
            case "empty bytes" -> session.createBytesMessage();
            case "map" -> map(session, BYTES);
            case "nested map" -> map(session, List.of(1, List.of("a")), Map.of("k", 'v'));
            case "map with nested bytes" -> map(session, List.of(BYTES));
            case "empty map" -> session.createMapMessage();
            case "stream" -> stream(session, "\0\uD83D\uDE00");
            case "stream with bytes" -> stream(session, BYTES);
            case "empty stream" -> session.createStreamMessage();
            case "object" -> session.createObjectMessage(new ArrayList<>(List.of(number)));
            case "null object" -> session.createObjectMessage();
            case "no body", "nested properties" -> session.createMessage();
            default -> throw new IllegalArgumentException(sample);
        };
        for (int i = 0; i < VALUES.length; i++) {
            message.setObjectProperty("p" + i, VALUES[i]);
        }
        if (sample.equals("nested properties")) {
            message.setObjectProperty("list", List.of(1, "a", List.of(2L)));
            message.setObjectProperty("map", Map.of("k", "v"));
        }
        if (sample.equals("text as bytes")) {
            message.setStringProperty("content-type", "text/plain");
        }
        message.setStringProperty("sample", sample);
        message.setIntProperty("number", number);
        message.setJMSCorrelationID("c-" + number);
        message.setJMSType("order");
        message.setJMSReplyTo(session.createQueue("replies"));
        return message;
    }

    static Message bytes(Session session, byte[] content) throws JMSException {
        BytesMessage message = session.createBytesMessage();
        message.writeBytes(content);
        return message;
    }

    static Message map(Session session, Object... more) throws JMSException {
        MapMessage message = session.createMapMessage();
        int i = 0;
        for (Object[] values : List.of(VALUES, more)) {
            for (Object value : values) {
                message.setObject("v" + i++, value);
            }
        }
        return message;
    }

    static Message stream(Session session, Object last) throws JMSException {
        StreamMessage message = session.createStreamMessage();
        for (Object value : VALUES) {
            message.writeObject(value);
        }
        message.writeObject(last);
        return message;
    }

    /** Describes the type, body, headers and properties, except for the properties that the other brokers add. */
    static String describe(Message message) throws JMSException {
        Map<String, Object> properties = new TreeMap<>();
        for (Object name : Collections.list((Enumeration<?>) message.getPropertyNames())) {
            if (!name.toString().startsWith("JMS_AMQP_") && !ADDED.contains(name)) {
                properties.put(name.toString(), message.getObjectProperty(name.toString()));
            }
        }
        // Qpid JMS adds this prefix to the addresses that it sends to ActiveMQ.
        String replyTo = message.getJMSReplyTo() instanceof Queue queue ? queue.getQueueName().replace("queue://", "") : null;
        return message.getClass().getSimpleName() + format(Arrays.asList(
            body(message), properties, message.getJMSCorrelationID(), message.getJMSType(), replyTo));
    }

    static Object body(Message message) throws JMSException {
        if (message instanceof StreamMessage stream) {
            List<Object> values = new ArrayList<>();
            stream.reset();
            try {
                while (true) {
                    values.add(stream.readObject());
                }
            } catch (MessageEOFException end) {
                return values;
            }
        } else if (message instanceof MapMessage map) {
            Map<String, Object> values = new TreeMap<>();
            for (Object name : Collections.list((Enumeration<?>) map.getMapNames())) {
                values.put(name.toString(), map.getObject(name.toString()));
            }
            return values;
        } else if (message instanceof BytesMessage bytes) {
            bytes.reset();
            byte[] content = new byte[(int) bytes.getBodyLength()];
            bytes.readBytes(content);
            return content;
        } else if (message instanceof ObjectMessage object) {
            return object.getObject();
        }
        return message instanceof TextMessage text ? text.getText() : null;
    }

    /** Returns a value with its type, in ASCII. */
    static String format(Object value) {
        if (value instanceof List<?> list) {
            return list.stream().map(Clients::format).toList().toString();
        } else if (value instanceof Map<?, ?> map) {
            Map<String, String> formatted = new TreeMap<>();
            map.forEach((key, element) -> formatted.put(key.toString(), format(element)));
            return formatted.toString();
        } else if (value instanceof byte[] bytes) {
            return "bytes" + Arrays.toString(bytes);
        } else if (value == null) {
            return "null";
        }
        // The client leaves nested strings as buffers, with any broker.
        String type = value.getClass().getSimpleName().replace("UTF8Buffer", "String");
        return type + ":" + java.net.URLEncoder.encode(value.toString(), java.nio.charset.StandardCharsets.UTF_8);
    }
}
