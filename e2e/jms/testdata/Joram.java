import java.util.Hashtable;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import javax.naming.Context;
import junit.framework.*;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.command.ActiveMQTopic;
import org.apache.activemq.jndi.ReadOnlyContext;
import org.objectweb.jtests.jms.admin.Admin;

/** Runs the Joram JMS conformance suite, and prints results in the same format as Suite. Usage: Joram URL */
public class Joram implements Admin {
    private static final String[] CLASSES = {
        "connection.ConnectionTest", "connection.TopicConnectionTest", "message.MessageBodyTest", "message.MessageDefaultTest",
        "message.MessageTypeTest", "message.headers.MessageHeaderTest", "message.properties.JMSXPropertyTest",
        "message.properties.MessagePropertyConversionTest", "message.properties.MessagePropertyTest", "queue.QueueBrowserTest",
        "queue.TemporaryQueueTest", "selector.SelectorSyntaxTest", "selector.SelectorTest", "session.QueueSessionTest",
        "session.SessionTest", "session.TopicSessionTest", "session.UnifiedSessionTest", "topic.TemporaryTopicTest",
    };
    private static final Map<String, Object> BINDINGS = new ConcurrentHashMap<>();
    private static String url;
    /** Makes destination names unique, because the suite expects an empty broker for each test. */
    private static int testNumber;

    public static void main(String[] args) throws Exception {
        url = args[0];
        for (String name : CLASSES) {
            TestSuite suite = new TestSuite(Class.forName("org.objectweb.jtests.jms.conform." + name));
            for (int i = 0; i < suite.testCount(); i++, testNumber++) {
                TestCase test = (TestCase) suite.testAt(i);
                String result = "ok";
                try {
                    test.runBare();
                } catch (Throwable failure) {
                    result = failure.toString().replace('\n', ' ');
                }
                System.out.println("RESULT " + test.getClass().getSimpleName() + "." + test.getName() + " " + result);
            }
        }
        System.exit(0);
    }

    public String getName() { return "LeaseMQ"; }

    public Context createContext() {
        return new ReadOnlyContext(new Hashtable<>()) {
            @Override
            public Object lookup(String name) { return BINDINGS.get(name); }
        };
    }

    public void createConnectionFactory(String name) {
        if (Qpid.handles(url)) {
            BINDINGS.put(name, Qpid.factory(url));
            return;
        }
        ActiveMQConnectionFactory factory = new ActiveMQConnectionFactory(url);
        factory.setTrustAllPackages(true);
        BINDINGS.put(name, factory);
    }

    public void createQueueConnectionFactory(String name) { createConnectionFactory(name); }
    public void createTopicConnectionFactory(String name) { createConnectionFactory(name); }

    public void createQueue(String name) {
        BINDINGS.put(name, Qpid.handles(url) ? Qpid.create("JmsQueue", name + testNumber) : new ActiveMQQueue(name + testNumber));
    }

    public void createTopic(String name) {
        BINDINGS.put(name, Qpid.handles(url) ? Qpid.create("JmsTopic", name + testNumber) : new ActiveMQTopic(name + testNumber));
    }

    public void deleteQueue(String name) { BINDINGS.remove(name); }
    public void deleteTopic(String name) { BINDINGS.remove(name); }
    public void deleteConnectionFactory(String name) { BINDINGS.remove(name); }
    public void deleteQueueConnectionFactory(String name) { BINDINGS.remove(name); }
    public void deleteTopicConnectionFactory(String name) { BINDINGS.remove(name); }

    // The Go test starts and stops the broker.
    public void startServer() {}
    public void stopServer() {}
    public void start() {}
    public void stop() {}
}
