import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.broker.BrokerPlugin;
import org.apache.activemq.broker.BrokerPluginSupport;
import org.apache.activemq.broker.BrokerService;
import org.apache.activemq.broker.ConnectionContext;
import org.apache.activemq.broker.region.Destination;
import org.apache.activemq.command.ActiveMQDestination;
import org.apache.activemq.command.ConnectionInfo;

/**
 * Runs ActiveMQ with its default KahaDB store. The arguments are the URLs of its connectors, separated by spaces, and its data
 * directory. It accepts only the password "guest", and lets nobody create the queue "missing". It sends one JMS message to the
 * queue "native".
 */
public class ActiveMQ {
    public static void main(String[] args) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setUseJmx(false);
        broker.setDataDirectory(args[1]);
        for (String url : args[0].split(" ")) {
            broker.addConnector(url);
        }
        broker.setPlugins(new BrokerPlugin[] {new Security()});
        broker.start();
        try (var connection = new ActiveMQConnectionFactory(broker.getVmConnectorURI()).createConnection("guest", "guest")) {
            var session = connection.createSession(false, jakarta.jms.Session.AUTO_ACKNOWLEDGE);
            var message = session.createTextMessage("h\u00e9llo");
            message.setStringProperty("color", "red");
            session.createProducer(session.createQueue("native")).send(message);
        }
        broker.waitUntilStopped();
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
