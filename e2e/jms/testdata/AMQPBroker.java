import org.apache.activemq.broker.BrokerService;

/** Runs ActiveMQ with its default KahaDB store. The arguments are the URL of its connector and its data directory. */
public class AMQPBroker {
    public static void main(String[] args) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setUseJmx(false);
        broker.setDataDirectory(args[1]);
        broker.addConnector(args[0]);
        broker.start();
        broker.waitUntilStopped();
    }
}
