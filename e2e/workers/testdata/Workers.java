import jakarta.jms.*;
import java.io.*;
import java.net.URI;
import java.util.*;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.activemq.ActiveMQConnection;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.transport.DefaultTransportListener;
import org.apache.qpid.jms.*;
import org.apache.qpid.jms.message.JmsInboundMessageDispatch;
import org.eclipse.paho.client.mqttv3.*;

/** Runs workers for ActiveMQ's client, Qpid JMS and Paho. See program_test.go for the commands and events. */
public class Workers {
    public static void main(String[] args) throws IOException {
        Map<String, Worker> workers = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            Worker worker = workers.get(words[0]);
            switch (words[1]) {
                case "start" -> {
                    worker = new Worker(words);
                    workers.put(words[0], worker);
                    new Thread(worker).start();
                }
                case "hurry" -> worker.pace = 0;
                case "close" -> worker.closeRequest.set(words[2]);
                case "stop" -> {
                    worker.stopping = true;
                    worker.closeRequest.set("connection");
                }
            }
        }
        Runtime.getRuntime().halt(0);
    }

    interface Client {
        void open() throws Exception;

        /** Works or waits briefly. Throws an exception if the connection is lost. */
        void poll() throws Exception;

        void close(String way) throws Exception;
    }

    /** Keeps a client connected, and replaces it after each orderly close, like a program that is restarted. */
    static class Worker implements Runnable {
        final String name, library, mode, address;
        final boolean replies;
        final String[] queues;
        final AtomicReference<String> closeRequest = new AtomicReference<>();
        volatile int pace;
        volatile boolean closing, stopping;

        Worker(String[] words) {
            name = words[0];
            library = words[2];
            mode = words[3];
            address = words[4];
            replies = Boolean.parseBoolean(words[5]);
            pace = Integer.parseInt(words[6]);
            queues = Arrays.copyOfRange(words, 7, words.length);
        }

        void report(String event) {
            System.out.println(name + " " + event.replace('\n', ' '));
        }

        /** Handles a job, and returns its result. */
        String work(String body) {
            String number = body.split(" ", 3)[1];
            report("job " + number);
            // Under load, a JMS library can run many more jobs before a close gets the lock that the listener holds.
            sleep(closing && !library.equals("paho-java") ? pace / 10 : pace);
            return name + " " + number;
        }

        @Override
        public void run() {
            while (!stopping) {
                Client client = library.equals("paho-java") ? new Paho(this) : new JMS(this);
                closing = false;
                try {
                    client.open();
                    report("connected");
                    while (closeRequest.get() == null) {
                        client.poll();
                    }
                    closing = true;
                    client.close(closeRequest.getAndSet(null));
                    report("closed");
                } catch (Exception e) {
                    report("disconnected " + e);
                    try {
                        client.close("connection");
                    } catch (Exception ignored) {
                        // The connection is already broken.
                    }
                    sleep(200);
                }
            }
        }
    }

    /**
     * Consumes in one of three modes. "failover" has a listener and a failover: URL. "transacted" has a transacted
     * session with a listener for each queue. "receive" polls all its consumers in one session.
     */
    static class JMS implements Client {
        final Worker worker;
        final List<Session> sessions = new ArrayList<>();
        final List<MessageConsumer> consumers = new ArrayList<>();
        Connection connection;
        volatile JMSException failure;

        JMS(Worker worker) {
            this.worker = worker;
        }

        @Override
        public void open() throws JMSException {
            connection = worker.library.equals("qpid") ? connectQpid() : connectActiveMQ();
            connection.setExceptionListener(e -> failure = e);
            boolean polls = worker.mode.equals("receive");
            int sessionMode = worker.mode.equals("transacted") ? Session.SESSION_TRANSACTED : Session.AUTO_ACKNOWLEDGE;
            for (String queue : worker.queues) {
                if (sessions.isEmpty() || !polls) {
                    sessions.add(connection.createSession(sessionMode == Session.SESSION_TRANSACTED, sessionMode));
                }
                Session session = sessions.get(sessions.size() - 1);
                MessageConsumer consumer = session.createConsumer(session.createQueue(queue));
                consumers.add(consumer);
                if (!polls) {
                    MessageProducer producer = worker.replies ? session.createProducer(session.createQueue("replies")) : null;
                    consumer.setMessageListener(message -> onMessage(session, producer, message));
                }
            }
            connection.start();
        }

        String url(String scheme) {
            String url = scheme + "://" + worker.address;
            return worker.mode.equals("failover") ? "failover:(" + url + ")" : url;
        }

        Connection connectActiveMQ() throws JMSException {
            var c = (ActiveMQConnection) new ActiveMQConnectionFactory(url("tcp")).createConnection();
            c.addTransportListener(new DefaultTransportListener() {
                @Override
                public void transportInterupted() {
                    worker.report("disconnected");
                }

                @Override
                public void transportResumed() {
                    worker.report("connected");
                }
            });
            return c;
        }

        Connection connectQpid() throws JMSException {
            var c = (JmsConnection) new JmsConnectionFactory(url("amqp")).createConnection();
            c.addConnectionListener(new JmsConnectionListener() {
                @Override
                public void onConnectionInterrupted(URI remote) {
                    worker.report("disconnected");
                }

                @Override
                public void onConnectionRestored(URI remote) {
                    worker.report("connected");
                }

                public void onConnectionEstablished(URI remote) {}
                public void onConnectionFailure(Throwable cause) {}
                public void onInboundMessage(JmsInboundMessageDispatch envelope) {}
                public void onSessionClosed(Session session, Throwable cause) {}
                public void onConsumerClosed(MessageConsumer consumer, Throwable cause) {}
                public void onProducerClosed(MessageProducer producer, Throwable cause) {}
            });
            return c;
        }

        void onMessage(Session session, MessageProducer producer, Message message) {
            try {
                String result = worker.work(body(message));
                if (producer != null) {
                    producer.send(session.createTextMessage(result));
                }
                if (session.getTransacted()) {
                    session.commit();
                }
            } catch (JMSException e) {
                failure = e;
            }
        }

        static String body(Message message) throws JMSException {
            if (message instanceof TextMessage text) {
                return text.getText();
            }
            BytesMessage bytes = (BytesMessage) message;
            byte[] body = new byte[(int) bytes.getBodyLength()];
            bytes.readBytes(body);
            return new String(body);
        }

        @Override
        public void poll() throws JMSException {
            if (failure != null) {
                throw failure;
            }
            if (!worker.mode.equals("receive")) {
                sleep(100);
                return;
            }
            for (MessageConsumer consumer : consumers) {
                Message message = consumer.receive(20);
                if (message != null) {
                    worker.work(body(message));
                }
            }
        }

        @Override
        public void close(String way) throws JMSException {
            switch (way) {
                case "stop" -> connection.stop();
                case "consumer" -> {
                    for (MessageConsumer consumer : consumers) {
                        consumer.close();
                    }
                }
                case "session" -> {
                    for (Session session : sessions) {
                        session.close();
                    }
                }
            }
            connection.close();
        }
    }

    /** Sends no replies, because MqttClient cannot publish from its callback. */
    static class Paho implements Client, MqttCallback {
        final Worker worker;
        MqttClient client;
        volatile Throwable failure;

        Paho(Worker worker) {
            this.worker = worker;
        }

        @Override
        public void open() throws MqttException {
            client = new MqttClient("tcp://" + worker.address, worker.name);
            client.setCallback(this);
            MqttConnectOptions options = new MqttConnectOptions();
            options.setCleanSession(false);
            client.connect(options);
            client.subscribe(worker.queues); // at QoS 1
        }

        @Override
        public void messageArrived(String topic, MqttMessage message) {
            worker.work(new String(message.getPayload()));
        }

        @Override
        public void connectionLost(Throwable cause) {
            failure = cause;
        }

        @Override
        public void deliveryComplete(IMqttDeliveryToken token) {}

        @Override
        public void poll() throws IOException {
            if (failure != null) {
                throw new IOException(failure);
            }
            sleep(100);
        }

        @Override
        public void close(String way) throws MqttException {
            if (client.isConnected()) {
                client.disconnect();
            }
            client.close();
        }
    }

    static void sleep(int milliseconds) {
        try {
            Thread.sleep(milliseconds);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }
}
