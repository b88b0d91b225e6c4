import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.broker.BrokerPlugin;
import org.apache.activemq.broker.BrokerPluginSupport;
import org.apache.activemq.broker.BrokerService;
import org.apache.activemq.broker.ConnectionContext;
import org.apache.activemq.broker.ProducerBrokerExchange;
import org.apache.activemq.broker.region.Destination;
import org.apache.activemq.broker.region.Queue;
import org.apache.activemq.command.ActiveMQDestination;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.command.ConnectionInfo;
import org.apache.activemq.command.Message;

/**
 * Runs ActiveMQ with its default KahaDB store. The arguments are the URLs of its connectors, separated by spaces, and its data
 * directory. It accepts only the password "guest", and lets nobody create the queue "missing". It sends one JMS message to the
 * queue "native". A message to the queue "retry" retries all dead letters, as the console does.
 */
public class ActiveMQ {
    public static void main(String[] args) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setUseJmx(false);
        broker.setSchedulerSupport(Boolean.getBoolean("scheduler"));
        broker.setDataDirectory(args[1]);
        for (String url : args[0].split(" ")) {
            broker.addConnector(url);
        }
        broker.setPlugins(new BrokerPlugin[] {new Security(), new Retry()});
        broker.start();
        try (var connection = new ActiveMQConnectionFactory(broker.getVmConnectorURI()).createConnection("guest", "guest")) {
            var session = connection.createSession(false, jakarta.jms.Session.AUTO_ACKNOWLEDGE);
            var message = session.createTextMessage("h\u00e9llo");
            message.setStringProperty("color", "red");
            session.createProducer(session.createQueue("native")).send(message);
        }
        broker.waitUntilStopped();
    }

    static class Retry extends BrokerPluginSupport {
        @Override
        public void send(ProducerBrokerExchange exchange, Message message) throws Exception {
            if (message.getDestination().getPhysicalName().equals("retry")) {
                var deadLetters = (Queue) getBrokerService().getDestination(new ActiveMQQueue("ActiveMQ.DLQ"));
                deadLetters.retryMessages(getBrokerService().getAdminConnectionContext(), Integer.MAX_VALUE);
            }
            super.send(exchange, message);
        }
    }

    /** Refuses with the same exception as ActiveMQ's own security plugins, which need more libraries. */
    static class Security extends BrokerPluginSupport {
        @Override
        public void addConnection(ConnectionContext context, ConnectionInfo info) throws Exception {
            if (!"guest".equals(info.getPassword())) {
                throw new SecurityException("wrong password");
            }
            super.addConnection(context, info);
        }

        @Override
        public Destination addDestination(ConnectionContext context, ActiveMQDestination destination, boolean temporary) throws Exception {
            if (destination.getPhysicalName().equals("missing")) {
                throw new SecurityException("not authorized to create " + destination);
            }
            return super.addDestination(context, destination, temporary);
        }
    }
}
