import jakarta.jms.*;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.*;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.springframework.jms.core.JmsTemplate;

/**
 * Uses a network of brokers. The arguments are the URL of the site that sends, the URL of the site that responds, and the
 * scenarios to run. A URL that starts with amqp selects Qpid JMS, and any other ActiveMQ's client.
 */
public class Network {
    static final long TIMEOUT = 60_000;
    static final String PREFIX = "n" + System.nanoTime();
    static ConnectionFactory home, away;

    public static void main(String[] args) throws Exception {
        home = factory(args[0]);
        away = factory(args[1]);
        try (Connection a = home.createConnection(); Connection b = away.createConnection()) {
            a.start();
            b.start();
            for (int i = 2; i < args.length; i++) {
                switch (args[i]) {
                    case "queue" -> temporary(a, b, session(b).createQueue(PREFIX + ".requests"));
                    case "topic" -> temporary(a, b, session(b).createTopic(PREFIX + ".requests"));
                    case "selector" -> selector(a, b);
                    case "gone" -> gone(a, b);
                    case "virtual" -> virtual(a, b);
                    default -> throw new IllegalArgumentException(args[i]);
                }
            }
        } catch (Throwable e) {
            e.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    static ConnectionFactory factory(String url) {
        return url.startsWith("amqp") ? new JmsConnectionFactory("guest", "guest", url) : new ActiveMQConnectionFactory("guest", "guest", url);
    }

    static Session session(Connection connection) throws JMSException {
        return connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
    }

    static void expect(Message message, String text) throws JMSException {
        if (message == null || !text.equals(message.getBody(String.class))) {
            throw new AssertionError("got " + message + ", want " + text);
        }
    }

    /** Replies to each request with its own text. */
    static void respond(Connection connection, Destination requests) throws JMSException {
        Session session = session(connection);
        MessageProducer producer = session.createProducer(null);
        session.createConsumer(requests).setMessageListener(request -> {
            try {
                Message reply = session.createTextMessage(request.getBody(String.class));
                reply.setJMSCorrelationID(Objects.requireNonNullElse(request.getJMSCorrelationID(), request.getJMSMessageID()));
                producer.send(request.getJMSReplyTo(), reply);
            } catch (JMSException e) {
                e.printStackTrace();
                System.exit(1);
            }
        });
    }

    static void temporary(Connection a, Connection b, Destination to) throws JMSException {
        respond(b, to);
        Session session = session(a);
        Destination requests = to instanceof Queue q ? session.createQueue(q.getQueueName()) : session.createTopic(((Topic) to).getTopicName());
        for (Destination replyTo : List.of(session.createTemporaryQueue(), session.createTemporaryTopic())) {
            MessageConsumer replies = session.createConsumer(replyTo);
            for (int i = 0; i < 3; i++) {
                Message request = session.createTextMessage("request " + i);
                request.setJMSReplyTo(replyTo);
                session.createProducer(requests).send(request);
                expect(replies.receive(TIMEOUT), "request " + i);
            }
        }
        JmsTemplate template = new JmsTemplate(home); // uses a connection and a temporary queue per request
        template.setReceiveTimeout(TIMEOUT);
        for (int i = 0; i < 5; i++) {
            expect(template.sendAndReceive(requests, s -> s.createTextMessage("template")), "template");
        }
    }

    /** Deletes a temporary queue before its request crosses, and another one afterward. Replies to both must come to fail. */
    static void gone(Connection a, Connection b) throws Exception {
        Session sending = session(a), receiving = session(b);
        for (boolean early : List.of(true, false)) {
            TemporaryQueue replyTo = sending.createTemporaryQueue();
            Message request = sending.createTextMessage("request");
            request.setJMSReplyTo(replyTo);
            sending.createProducer(sending.createQueue(PREFIX + ".gone" + early)).send(request);
            if (early) {
                replyTo.delete();
            }
            request = receiving.createConsumer(receiving.createQueue(PREFIX + ".gone" + early)).receive(TIMEOUT);
            expect(request, "request");
            if (!early) {
                replyTo.delete();
            }
            try {
                for (long end = System.currentTimeMillis() + TIMEOUT; System.currentTimeMillis() < end; Thread.sleep(100)) {
                    try (MessageProducer producer = receiving.createProducer(request.getJMSReplyTo())) {
                        producer.send(receiving.createTextMessage("late"));
                    }
                }
                throw new AssertionError("the stand-in outlasts its destination");
            } catch (InvalidDestinationException expected) {
                // The stand-in has ended.
            }
        }
    }

    static void selector(Connection a, Connection b) throws Exception {
        respond(b, session(b).createQueue(PREFIX + ".calls"));
        List<Callable<Void>> requesters = new ArrayList<>();
        for (int i = 0; i < 100; i++) {
            String id = "call-" + i;
            boolean byMessageID = i % 2 == 0;
            requesters.add(() -> {
                try (Session session = session(a)) {
                    Message request = session.createTextMessage(id);
                    request.setJMSCorrelationID(byMessageID ? null : id);
                    request.setJMSReplyTo(session.createQueue(PREFIX + ".replies"));
                    session.createProducer(session.createQueue(PREFIX + ".calls")).send(request);
                    String selector = "JMSCorrelationID='" + (byMessageID ? request.getJMSMessageID() : id) + "'";
                    expect(session.createConsumer(request.getJMSReplyTo(), selector).receive(TIMEOUT), id);
                }
                return null;
            });
        }
        for (Future<Void> result : Executors.newFixedThreadPool(20).invokeAll(requesters)) {
            result.get();
        }
    }

    static void virtual(Connection a, Connection b) throws JMSException {
        String topic = "VirtualTopic." + PREFIX;
        Session sending = session(a), receiving = session(b);
        MessageConsumer group = receiving.createConsumer(receiving.createQueue("Consumer.A." + topic));
        MessageConsumer plain = receiving.createConsumer(receiving.createTopic(topic));
        for (int i = 0; i < 5; i++) {
            sending.createProducer(sending.createTopic(topic)).send(sending.createTextMessage("" + i));
        }
        for (int i = 0; i < 5; i++) {
            expect(plain.receive(TIMEOUT), "" + i);
            expect(group.receive(TIMEOUT), "" + i);
        }
        // The topic link has delivered everything, and this message follows whatever the queue link still has.
        sending.createProducer(sending.createQueue("Consumer.A." + topic)).send(sending.createTextMessage("end"));
        expect(group.receive(TIMEOUT), "end");
    }
}
