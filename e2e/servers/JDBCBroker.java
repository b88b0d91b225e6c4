import com.zaxxer.hikari.HikariDataSource;
import org.apache.activemq.broker.BrokerService;
import org.apache.activemq.store.jdbc.JDBCPersistenceAdapter;
import org.apache.activemq.store.jdbc.LeaseDatabaseLocker;
import org.apache.activemq.store.jdbc.adapter.MySqlJDBCAdapter;
import org.apache.activemq.store.jdbc.adapter.PostgresqlJDBCAdapter;

/**
 * Runs ActiveMQ with its JDBC store on MySQL, MariaDB or PostgreSQL, and with the lease locker. The arguments are a data
 * directory, the JDBC URL, and the URLs to listen on.
 */
public class JDBCBroker {
    public static void main(String[] args) throws Exception {
        HikariDataSource pool = new HikariDataSource();
        pool.setJdbcUrl(args[1]);
        pool.setMaximumPoolSize(50); // No client of a benchmark has to wait for a connection.
        pool.addDataSourceProperty("useServerPrepStmts", "true");
        pool.addDataSourceProperty("allowPublicKeyRetrieval", "true"); // MySQL 8 needs this for a login without TLS.

        JDBCPersistenceAdapter store = new JDBCPersistenceAdapter();
        store.setDataSource(pool);
        store.setAdapter(args[1].startsWith("jdbc:postgresql:") ? new PostgresqlJDBCAdapter() : new MySqlJDBCAdapter());
        LeaseDatabaseLocker locker = new LeaseDatabaseLocker();
        locker.setLockAcquireSleepInterval(10_000);
        store.setLocker(locker);
        store.setLockKeepAlivePeriod(5_000);

        BrokerService broker = new BrokerService();
        broker.setUseJmx(false);
        broker.setAdvisorySupport(false);
        broker.setDataDirectory(args[0]);
        broker.setPersistenceAdapter(store);
        broker.start();
        for (int i = 2; i < args.length; i++) {
            broker.startTransportConnector(broker.addConnector(args[i])); // An open port shows that the store is ready.
        }
        broker.waitUntilStopped();
    }
}
