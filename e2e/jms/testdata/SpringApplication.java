import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import javax.jms.JMSException;
import javax.jms.Session;
import javax.jms.TextMessage;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.jms.pool.PooledConnectionFactory;
import org.springframework.jms.JmsException;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.jms.listener.SessionAwareMessageListener;

/**
 * A Spring application that was written for ActiveMQ. Its arguments are the broker URL, a user and a password.
 *
 * <p>It sends messages with unique bodies to the queues "orders" and "ledger", and consumes only "orders". It reports
 * each event as a line on standard output. The first byte on standard input stops the senders, and the second byte stops
 * the application.
 *
 * <p>With an AMQP URL, it uses Qpid JMS and a transacted listener instead.
 */
public class SpringApplication {
    private static final int SENDERS = 8;

    public static void main(String[] args) throws Exception {
        boolean amqp = Qpid.handles(args[0]);
        PooledConnectionFactory pool;
        if (amqp) {
            pool = new PooledConnectionFactory();
            pool.setConnectionFactory(Qpid.factory(args[0] + "&jms.username=" + args[1] + "&jms.password=" + args[2]));
        } else {
            ActiveMQConnectionFactory factory = new ActiveMQConnectionFactory(args[1], args[2], args[0]);
            factory.setAlwaysSyncSend(true);
            factory.getPrefetchPolicy().setQueuePrefetch(100);
            pool = new org.apache.activemq.pool.PooledConnectionFactory(factory);
        }

        JmsTemplate template = new JmsTemplate(pool);
        template.setExplicitQosEnabled(true);
        template.setDeliveryPersistent(true);
        template.setTimeToLive(TimeUnit.HOURS.toMillis(72));

        DefaultMessageListenerContainer container = new DefaultMessageListenerContainer();
        container.setConnectionFactory(pool);
        container.setDestinationName("orders");
        container.setConcurrency("2-5");
        container.setSessionAcknowledgeMode(Session.CLIENT_ACKNOWLEDGE);
        container.setSessionTransacted(amqp);
        container.setMessageListener((SessionAwareMessageListener<TextMessage>) SpringApplication::receive);
        container.afterPropertiesSet();
        container.start();

        AtomicBoolean sending = new AtomicBoolean(true);
        List<Thread> senders = new ArrayList<>();
        for (int i = 0; i < SENDERS; i++) {
            String queue = i % 2 == 0 ? "orders" : "ledger";
            String prefix = queue + "-" + i + "-";
            Thread sender = new Thread(() -> {
                for (long n = 0; sending.get(); n++) {
                    send(template, queue, prefix + n);
                }
            });
            sender.start();
            senders.add(sender);
        }

        System.in.read();
        sending.set(false);
        for (Thread sender : senders) {
            sender.join();
        }
        System.out.println("stopped senders");

        System.in.read();
        container.shutdown();
        pool.stop();
    }

    private static void send(JmsTemplate template, String queue, String body) {
        try {
            template.convertAndSend(queue, body);
            System.out.println("sent " + body);
        } catch (JmsException e) {
            System.out.println("failed " + body + ": " + e);
        }
    }

    private static void receive(TextMessage message, Session session) throws JMSException {
        System.out.println("received " + message.getText());
    }
}
