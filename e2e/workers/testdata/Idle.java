import jakarta.jms.*;
import java.io.*;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.eclipse.paho.client.mqttv3.*;

/** Idle clients for ActiveMQ's client, Qpid JMS and Paho. See idle_test.go for the arguments, input and output. */
public class Idle {
    interface Publisher {
        void publish(String body) throws Exception;
    }

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, e) -> exit(e));
        String address = args[1], queue = args[2];
        Publisher publisher = switch (args[0]) {
            case "activemq" -> startJMS(new ActiveMQConnectionFactory("failover:(tcp://" + address + ")"), queue);
            case "qpid" -> startJMS(new JmsConnectionFactory("failover:(amqp://" + address + ")"), queue);
            default -> startPaho("tcp://" + address, queue);
        };
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            publisher.publish(line);
        }
        Runtime.getRuntime().halt(0);
    }

    static void exit(Throwable cause) {
        cause.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    static Publisher startJMS(ConnectionFactory factory, String queue) throws JMSException {
        Session consuming = openSession(factory);
        consuming.createConsumer(consuming.createTopic("unused")).setMessageListener(message -> {});
        consuming.createConsumer(consuming.createQueue(queue)).setMessageListener(message -> {
            try {
                System.out.println(message instanceof TextMessage text ? text.getText() : new String(message.getBody(byte[].class)));
            } catch (JMSException e) {
                exit(e);
            }
        });
        Session publishing = openSession(factory);
        MessageProducer producer = publishing.createProducer(publishing.createQueue("replies"));
        return body -> producer.send(publishing.createTextMessage(body));
    }

    static Session openSession(ConnectionFactory factory) throws JMSException {
        Connection connection = factory.createConnection();
        connection.setExceptionListener(Idle::exit); // a failover: URL hides lost connections
        connection.start();
        return connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
    }

    static Publisher startPaho(String url, String topic) throws MqttException {
        connectPaho(url, topic + "-consumer").subscribe(topic, 1, (from, message) -> System.out.println(message));
        MqttClient publisher = connectPaho(url, topic + "-publisher");
        return body -> {
            // Paho throws if it is disconnected, or has too many publishes in flight.
            if (publisher.isConnected() && publisher.getPendingDeliveryTokens().length < MqttConnectOptions.MAX_INFLIGHT_DEFAULT / 2) {
                publisher.getTopic("replies").publish(body.getBytes(), 1, false);
            }
        };
    }

    static MqttClient connectPaho(String url, String id) throws MqttException {
        MqttConnectOptions options = new MqttConnectOptions();
        options.setAutomaticReconnect(true);
        options.setCleanSession(false);
        MqttClient client = new MqttClient(url, id);
        client.connect(options);
        return client;
    }
}
