import com.zaxxer.hikari.HikariDataSource;
import org.apache.activemq.broker.BrokerService;
import org.apache.activemq.store.jdbc.JDBCPersistenceAdapter;
import org.apache.activemq.store.jdbc.LeaseDatabaseLocker;
import org.apache.activemq.store.jdbc.adapter.MySqlJDBCAdapter;

/**
 * Runs ActiveMQ with its JDBC store on MySQL or MariaDB, and with the lease locker. The arguments are the URL to listen
 * on, a data directory, the JDBC URL, and the database's user name and password.
 */
public class JDBCBroker {
    public static void main(String[] args) throws Exception {
        HikariDataSource pool = new HikariDataSource();
        pool.setJdbcUrl(args[2]);
        pool.setUsername(args[3]);
        pool.setPassword(args[4]);
        pool.setMaximumPoolSize(50); // No client of Load.java has to wait for a connection.
        pool.addDataSourceProperty("useServerPrepStmts", "true");
        pool.addDataSourceProperty("allowPublicKeyRetrieval", "true"); // MySQL 8 needs this for a login without TLS.

        JDBCPersistenceAdapter store = new JDBCPersistenceAdapter();
        store.setDataSource(pool);
        store.setAdapter(new MySqlJDBCAdapter());
        LeaseDatabaseLocker locker = new LeaseDatabaseLocker();
        locker.setLockAcquireSleepInterval(10_000);
        store.setLocker(locker);
        store.setLockKeepAlivePeriod(5_000);

        BrokerService broker = new BrokerService();
        broker.setUseJmx(false);
        broker.setAdvisorySupport(false);
        broker.setDataDirectory(args[1]);
        broker.setPersistenceAdapter(store);
        broker.start();
        broker.startTransportConnector(broker.addConnector(args[0])); // An open port tells the test that the store is ready.
        broker.waitUntilStopped();
    }
}
