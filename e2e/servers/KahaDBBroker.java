import org.apache.activemq.broker.BrokerService;

/** Runs ActiveMQ with its default KahaDB store. The arguments are a data directory and the URLs to listen on. */
public class KahaDBBroker {
    public static void main(String[] args) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setUseJmx(false);
        broker.setAdvisorySupport(false);
        broker.setDataDirectory(args[0]);
        for (int i = 1; i < args.length; i++) {
            broker.addConnector(args[i]);
        }
        broker.start();
        broker.waitUntilStopped();
    }
}
