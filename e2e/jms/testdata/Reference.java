import org.apache.activemq.broker.BrokerPlugin;
import org.apache.activemq.broker.BrokerService;
import org.apache.activemq.broker.region.policy.PolicyEntry;
import org.apache.activemq.broker.region.policy.PolicyMap;
import org.apache.activemq.plugin.StatisticsBrokerPlugin;

/** Runs ActiveMQ in memory and prints its URL. Running the tests against ActiveMQ shows that they expect its behavior. */
public class Reference {
    public static void main(String[] args) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setPersistent(false);
        broker.setUseJmx(false);
        broker.setSchedulerSupport(true);
        broker.setDataDirectory(args[0]);
        PolicyEntry policy = new PolicyEntry();
        policy.setQueue("priority");
        policy.setPrioritizedMessages(true);
        // With the default page size, ActiveMQ takes many minutes to dispatch a long backlog within one transaction.
        PolicyEntry large = new PolicyEntry();
        large.setQueue("largeTransactions");
        large.setMaxPageSize(20_000);
        PolicyMap policies = new PolicyMap();
        policies.setPolicyEntries(java.util.List.of(policy, large));
        broker.setDestinationPolicy(policies);
        broker.setPlugins(new BrokerPlugin[] {new StatisticsBrokerPlugin()});
        var connector = broker.addConnector("tcp://127.0.0.1:0");
        broker.start();
        System.out.println("tcp://127.0.0.1:" + connector.getConnectUri().getPort());
        broker.waitUntilStopped();
    }
}
