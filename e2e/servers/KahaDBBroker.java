import org.apache.activemq.broker.BrokerService;

/** Runs ActiveMQ with its default KahaDB store. The arguments are a data directory and the URLs to listen on. */
public class KahaDBBroker {
    public static void main(String[] args) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setUseJmx(false);
        broker.setAdvisorySupport(false);
        boolean scheduler = Boolean.getBoolean("scheduler");
        broker.setSchedulerSupport(scheduler);
        broker.setDataDirectory(args[0]);
        for (int i = 1; i < args.length; i++) {
            // By default, AMQP consumers get the sender's bytes, which lack the scheduler's job ID.
            boolean convert = scheduler && args[i].startsWith("amqp:");
            broker.addConnector(convert ? args[i] + "&transport.transformer=jms" : args[i]);
        }
        broker.start();
        broker.waitUntilStopped();
    }
}
