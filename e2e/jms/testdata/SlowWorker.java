import java.util.concurrent.CountDownLatch;
import javax.jms.*;
import org.apache.activemq.ActiveMQConnectionFactory;

/**
 * Works through a queue of numbered jobs in a listener, and pauses on one of them.
 * Usage: SlowWorker URL QUEUE JOBS SLOW_JOB SECONDS
 */
public class SlowWorker {
    public static void main(String[] args) throws Exception {
        String url = args[0];
        int jobs = Integer.parseInt(args[2]), slowJob = Integer.parseInt(args[3]), seconds = Integer.parseInt(args[4]);
        ConnectionFactory factory = Qpid.handles(url) ? Qpid.factory(url) : new ActiveMQConnectionFactory(url);
        CountDownLatch left = new CountDownLatch(jobs);
        try (Connection connection = factory.createConnection()) {
            connection.setExceptionListener(SlowWorker::fail);
            Session session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
            session.createConsumer(session.createQueue(args[1])).setMessageListener(message -> {
                try {
                    long job = Long.parseLong(body(message).trim()), want = jobs - left.getCount();
                    if (job != want) {
                        throw new JMSException("got job " + job + ", want " + want);
                    }
                    if (job == slowJob) {
                        Thread.sleep(1000L * seconds);
                    }
                    left.countDown();
                } catch (Exception e) {
                    fail(e);
                }
            });
            connection.start();
            left.await();
            connection.stop(); // waits for the listener, and so for the last acknowledgement
        }
    }

    private static String body(Message message) throws JMSException {
        if (message instanceof TextMessage text) {
            return text.getText();
        }
        BytesMessage bytes = (BytesMessage) message;
        byte[] body = new byte[(int) bytes.getBodyLength()];
        bytes.readBytes(body);
        return new String(body);
    }

    private static void fail(Exception e) {
        e.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
