import jakarta.annotation.Resource;
import jakarta.ejb.ActivationConfigProperty;
import jakarta.ejb.EJBException;
import jakarta.ejb.MessageDriven;
import javax.jms.*;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;
import org.apache.openejb.OpenEJB;
import org.apache.openejb.assembler.classic.*;
import org.apache.openejb.config.ConfigurationFactory;
import org.apache.openejb.jee.EjbJar;
import org.apache.openejb.jee.MessageDrivenBean;

/**
 * Runs message-driven beans with default settings in OpenEJB, until it is killed. Usage: Beans URL
 *
 * <p>Each call of a bean prints "CALL", the queue and the message's text.
 */
public class Beans {
    public static void main(String[] args) throws Exception {
        System.setProperty("Default JMS Resource Adapter.BrokerXmlConfig", "");
        System.setProperty("Default JMS Resource Adapter.ServerUrl", args[0]);
        System.setProperty("openejb.environment.default", "false");
        ConfigurationFactory config = new ConfigurationFactory();
        Assembler assembler = new Assembler();
        assembler.createTransactionManager(config.configureService(TransactionServiceInfo.class));
        assembler.createSecurityService(config.configureService(SecurityServiceInfo.class));
        EjbJar jar = new EjbJar("beans");
        for (Class<?> bean : new Class<?>[] {Plain.class, Replying.class, TwoResources.class}) {
            jar.addEnterpriseBean(new MessageDrivenBean(bean));
        }
        assembler.createApplication(config.configureApplication(jar));
        System.out.println("DEPLOYED");
        Thread.currentThread().join();
    }

    static String report(String queue, Message message) {
        try {
            String text = ((TextMessage) message).getText();
            System.out.println("CALL " + queue + " " + text);
            return text;
        } catch (JMSException e) {
            throw new EJBException(e);
        }
    }

    @MessageDriven(activationConfig = @ActivationConfigProperty(propertyName = "destination", propertyValue = "plain"))
    public static class Plain implements MessageListener {
        public void onMessage(Message message) {
            report("plain", message);
        }
    }

    /** Replies on a pooled connection of the container. */
    @MessageDriven(activationConfig = @ActivationConfigProperty(propertyName = "destination", propertyValue = "requests"))
    public static class Replying implements MessageListener {
        @Resource
        ConnectionFactory factory;

        public void onMessage(Message message) {
            String text = report("requests", message);
            try (Connection connection = factory.createConnection()) {
                // With XA, OpenEJB's createSession always enlists a separate resource.
                Session session = Boolean.getBoolean("Default Transaction Manager.TxRecovery")
                    ? ((QueueConnection) connection).createQueueSession(false, Session.AUTO_ACKNOWLEDGE)
                    : connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
                session.createProducer(session.createQueue("replies")).send(session.createTextMessage(text));
            } catch (JMSException e) {
                throw new EJBException(e);
            }
        }
    }

    @MessageDriven(activationConfig = @ActivationConfigProperty(propertyName = "destination", propertyValue = "two"))
    public static class TwoResources implements MessageListener {
        public void onMessage(Message message) {
            report("two", message);
            try {
                OpenEJB.getTransactionManager().getTransaction().enlistResource(new Database());
            } catch (Exception e) {
                throw new EJBException(e);
            }
        }
    }

    /** A second resource, which makes the container commit in two phases. */
    static class Database implements XAResource {
        public void commit(Xid id, boolean onePhase) { System.out.println("DATABASE COMMITTED"); }
        public void start(Xid id, int flags) {}
        public void end(Xid id, int flags) {}
        public int prepare(Xid id) { return XA_OK; }
        public void rollback(Xid id) {}
        public void forget(Xid id) {}
        public Xid[] recover(int flags) { return new Xid[0]; }
        public boolean isSameRM(XAResource other) { return other == this; }
        public int getTransactionTimeout() { return 0; }
        public boolean setTransactionTimeout(int seconds) { return false; }
    }
}
