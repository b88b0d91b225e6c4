import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.LongAdder;
import javax.jms.BytesMessage;
import javax.jms.Connection;
import javax.jms.ConnectionFactory;
import javax.jms.DeliveryMode;
import javax.jms.MessageProducer;
import javax.jms.Session;
import org.apache.activemq.ActiveMQConnectionFactory;

/**
 * Sends persistent messages synchronously from 32 threads to one queue. Every producer and consumer has its own
 * connection. The arguments are the broker URL, the number of consumers and the size of a body in bytes.
 *
 * <p>For each byte on standard input, the program prints the numbers of messages sent and received so far. The byte "c"
 * first closes the consumers. The program exits at the end of its input.
 */
public class Load {
    private static final int PRODUCERS = 32;
    // Each run has its own queue, so that it does not start with the backlog of an earlier run.
    private static final String QUEUE = "load-" + ProcessHandle.current().pid();

    private static final LongAdder sent = new LongAdder();
    private static final LongAdder received = new LongAdder();

    public static void main(String[] args) throws Exception {
        // With a thread for each connection, Qpid JMS would take most of a small machine's processors from the broker.
        String qpidOptions = "?jms.forceSyncSend=true&transport.sharedEventLoopThreads=1";
        ConnectionFactory factory = Qpid.handles(args[0]) ? Qpid.factory(args[0] + qpidOptions) : openWire(args[0]);
        Connection[] consumers = new Connection[Integer.parseInt(args[1])];
        for (int i = 0; i < consumers.length; i++) {
            consumers[i] = factory.createConnection();
            consumers[i].setExceptionListener(Load::fail);
            Session session = consumers[i].createSession(false, Session.AUTO_ACKNOWLEDGE);
            session.createConsumer(session.createQueue(QUEUE)).setMessageListener(message -> received.increment());
            consumers[i].start();
        }
        for (int i = 0; i < PRODUCERS; i++) {
            Session session = factory.createConnection().createSession(false, Session.AUTO_ACKNOWLEDGE);
            new Thread(() -> produce(session, new byte[Integer.parseInt(args[2])])).start();
        }
        for (int command; (command = System.in.read()) >= 0; ) {
            if (command == 'c') {
                for (Connection consumer : consumers) {
                    consumer.close();
                }
            }
            System.out.println(sent.sum() + " " + received.sum());
        }
        System.exit(0);
    }

    private static ConnectionFactory openWire(String url) {
        ActiveMQConnectionFactory factory = new ActiveMQConnectionFactory(url);
        factory.setAlwaysSyncSend(true);
        return factory;
    }

    private static void produce(Session session, byte[] body) {
        try {
            MessageProducer producer = session.createProducer(session.createQueue(QUEUE));
            producer.setDeliveryMode(DeliveryMode.PERSISTENT);
            while (true) {
                ThreadLocalRandom.current().nextBytes(body); // Random bytes keep a store from gaining by compression.
                BytesMessage message = session.createBytesMessage();
                message.writeBytes(body);
                producer.send(message);
                sent.increment();
            }
        } catch (Exception e) {
            fail(e);
        }
    }

    private static void fail(Exception e) {
        e.printStackTrace();
        System.exit(1);
    }
}
