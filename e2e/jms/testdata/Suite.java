import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.*;
import javax.jms.*;
import org.apache.activemq.ActiveMQConnection;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.command.ActiveMQTopic;

/**
 * Runs JMS tests. Usage: Suite CLASS URL [TEST...]
 *
 * <p>Each public method of CLASS is a test. Tests run concurrently, each on its own instance and destinations. The
 * output has one line per test: "RESULT name ok", or "RESULT name" followed by the failure.
 */
public class Suite {
    /** Timeout in milliseconds for an expected event. It only guards against hangs. */
    static final long TIMEOUT = Long.getLong("timeout", 60_000);

    String url;
    String name;
    Queue queue;
    Topic topic;
    final List<Connection> connections = new CopyOnWriteArrayList<>();

    public static void main(String[] args) throws Exception {
        Class<?> type = Class.forName(args[0]);
        List<String> selected = Arrays.asList(args).subList(2, args.length);
        ExecutorService pool = Executors.newFixedThreadPool(8);
        for (Method test : type.getDeclaredMethods()) {
            if (Modifier.isPublic(test.getModifiers()) && (selected.isEmpty() || selected.contains(test.getName()))) {
                Suite suite = (Suite) type.getDeclaredConstructor().newInstance();
                pool.execute(() -> System.out.println("RESULT " + test.getName() + " " + suite.run(test, args[1])));
            }
        }
        pool.shutdown();
        if (!pool.awaitTermination(5 * TIMEOUT, TimeUnit.MILLISECONDS)) {
            Thread.getAllStackTraces().forEach((thread, stack) -> System.out.println(thread + " " + Arrays.toString(stack)));
            System.exit(1);
        }
        System.exit(0);
    }

    private String run(Method test, String url) {
        this.url = url;
        name = test.getName();
        queue = new ActiveMQQueue(name);
        topic = new ActiveMQTopic(name);
        try {
            test.invoke(this);
            for (Connection connection : connections) {
                connection.close();
            }
            return "ok";
        } catch (Exception e) {
            Throwable cause = e instanceof InvocationTargetException ? e.getCause() : e;
            Object[] frames = Arrays.stream(cause.getStackTrace()).filter(f -> !f.getClassName().contains(".")).toArray();
            return (cause + " at " + Arrays.toString(frames)).replace('\n', ' ');
        }
    }

    /** Returns a connection that is not started, and closes it after the test. Options are URL parameters. */
    ActiveMQConnection open(String... options) throws JMSException {
        String query = options.length == 0 ? "" : "?" + String.join("&", options);
        ActiveMQConnection connection = (ActiveMQConnection) new ActiveMQConnectionFactory(url + query).createConnection();
        connections.add(connection);
        return connection;
    }

    ActiveMQConnection connect(String... options) throws JMSException {
        ActiveMQConnection connection = open(options);
        connection.start();
        return connection;
    }

    /** Returns a session on a new connection. */
    Session session(int mode, String... options) throws JMSException {
        return session(connect(options), mode);
    }

    Session session(String... options) throws JMSException {
        return session(Session.AUTO_ACKNOWLEDGE, options);
    }

    static Session session(Connection connection, int mode) throws JMSException {
        return connection.createSession(mode == Session.SESSION_TRANSACTED, mode);
    }

    static void send(Session session, Destination to, String... texts) throws JMSException {
        for (String text : texts) {
            send(session, to, session.createTextMessage(text));
        }
    }

    static void send(Session session, Destination to, Message message) throws JMSException {
        MessageProducer producer = session.createProducer(to);
        producer.send(message);
        producer.close();
    }

    /** Returns a text message with properties, which are given as alternating names and values. */
    static TextMessage text(Session session, String text, Object... properties) throws JMSException {
        TextMessage message = session.createTextMessage(text);
        for (int i = 0; i < properties.length; i += 2) {
            message.setObjectProperty((String) properties[i], properties[i + 1]);
        }
        return message;
    }

    static Message receive(MessageConsumer consumer) throws JMSException {
        Message message = consumer.receive(TIMEOUT);
        check(message != null, "no message arrived");
        return message;
    }

    /** Requires the next messages to have the given texts, and returns the last message. */
    static Message expect(MessageConsumer consumer, String... texts) throws JMSException {
        Message message = null;
        for (String text : texts) {
            message = receive(consumer);
            equal(text, ((TextMessage) message).getText());
        }
        return message;
    }

    /** Requires the test's queue to hold exactly the given texts, and consumes them. A final marker proves the end. */
    void expectRemaining(String... texts) throws JMSException {
        Session session = session();
        MessageConsumer consumer = session.createConsumer(queue);
        expect(consumer, texts);
        send(session, queue, "end");
        expect(consumer, "end");
        consumer.close();
    }

    static List<String> browse(QueueBrowser browser) throws JMSException {
        List<String> texts = new ArrayList<>();
        for (var messages = browser.getEnumeration(); messages.hasMoreElements(); ) {
            texts.add(((TextMessage) messages.nextElement()).getText());
        }
        browser.close();
        return texts;
    }

    static String[] numbers(int count) {
        String[] texts = new String[count];
        Arrays.setAll(texts, Integer::toString);
        return texts;
    }

    static void check(boolean condition, String failure) {
        if (!condition) {
            throw new AssertionError(failure);
        }
    }

    static void equal(Object want, Object got) {
        check(Objects.deepEquals(want, got), String.format("got %.200s, want %.200s", got, want));
    }

    interface Action {
        void run() throws Exception;
    }

    /** Requires the action to throw an exception of the given type, whose message contains the text in any case. */
    static void fails(Class<? extends Exception> type, String text, Action action) {
        try {
            action.run();
        } catch (Exception e) {
            check(type.isInstance(e) && String.valueOf(e.getMessage()).toLowerCase().contains(text.toLowerCase()),
                "got " + e + ", want " + type.getName() + " with \"" + text + "\"");
            return;
        }
        throw new AssertionError("no exception, want " + type.getName());
    }

    static void eventually(String what, Callable<Boolean> condition) throws Exception {
        for (long deadline = System.currentTimeMillis() + TIMEOUT; !condition.call(); Thread.sleep(20)) {
            check(System.currentTimeMillis() < deadline, "timed out waiting for " + what);
        }
    }

    /** Returns a response of the admin API, whose address is in the system property "admin". */
    static String admin(String path) throws Exception {
        try (var body = new java.net.URL("http://" + System.getProperty("admin") + path).openStream()) {
            return new String(body.readAllBytes());
        }
    }
}
