import org.apache.activemq.broker.BrokerService;

/** Runs ActiveMQ with its default KahaDB store. The arguments are its data directory and the URLs of its connectors. */
public class ActiveMQ {
    public static void main(String[] args) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setUseJmx(false);
        broker.setDataDirectory(args[0]);
        for (int i = 1; i < args.length; i++) {
            broker.addConnector(args[i]);
        }
        broker.start();
        broker.waitUntilStopped();
    }
}
