// Runs transactions on a HikariCP pool with MariaDB Connector/J, both with default settings, until stdin is closed.
//
// Arguments: PORT CA_FILE. Prints `ready` at the start and after each line of input, once every thread has made
// progress. Fails on any SQL error other than 1213, or if the pool had to replace a connection.

import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicIntegerArray;
import org.mariadb.jdbc.MariaDbConnection;

class JavaPool {
    static final int THREADS = 4;
    static final int ACCOUNTS = 10;
    static final int TOTAL = 1000;
    /** Rounds per thread before each `ready`: more setting changes than the proxy could once track per session. */
    static final int ROUNDS = 40;
    static final int DEADLOCK = 1213;

    static final AtomicIntegerArray completedRounds = new AtomicIntegerArray(THREADS);
    static final Set<MariaDbConnection> connections = ConcurrentHashMap.newKeySet();
    static HikariDataSource pool;

    interface ConnectionTask {
        void run(Connection session) throws SQLException;
    }

    public static void main(String[] args) throws Exception {
        var config = new HikariConfig();
        config.setJdbcUrl("jdbc:mariadb://127.0.0.1:" + args[0] + "/app?useSsl=true&serverSslCert=" + args[1]);
        config.setUsername("app");
        config.setPassword("app");
        pool = new HikariDataSource(config);
        withConnection(JavaPool::fill);
        while (pool.getHikariPoolMXBean().getTotalConnections() < pool.getMaximumPoolSize()) {
            Thread.sleep(10);
        }
        for (int thread = 0; thread < THREADS; thread++) {
            int number = thread;
            new Thread(() -> work(number)).start();
        }
        var input = new BufferedReader(new InputStreamReader(System.in));
        do {
            waitForProgress();
            System.out.println("ready");
        } while (input.readLine() != null);
        if (connections.size() > pool.getMaximumPoolSize()) {
            fail(new Exception("the pool replaced lost connections; connections used: " + connections.size()));
        }
        Runtime.getRuntime().halt(0);
    }

    static void fail(Exception error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    static void waitForProgress() throws InterruptedException {
        for (int thread = 0; thread < THREADS; thread++) {
            int before = completedRounds.get(thread);
            while (completedRounds.get(thread) < before + ROUNDS) {
                Thread.sleep(10);
            }
        }
    }

    static void fill(Connection session) throws SQLException {
        try (var statement = session.createStatement()) {
            statement.execute("CREATE TABLE java_accounts (id INT PRIMARY KEY, amount INT)");
            statement.execute("CREATE TABLE java_log (id INT AUTO_INCREMENT PRIMARY KEY, account INT)");
        }
        try (var insert = session.prepareStatement("INSERT INTO java_accounts VALUES (?, ?)")) {
            for (int account = 0; account < ACCOUNTS; account++) {
                insert.setInt(1, account);
                insert.setInt(2, TOTAL / ACCOUNTS);
                insert.addBatch();
            }
            insert.executeBatch();
        }
    }

    static void work(int thread) {
        try {
            while (true) {
                int from = completedRounds.get(thread) % (ACCOUNTS - 1);
                withConnection(session -> inTransaction(session, () -> transfer(session, from)));
                withConnection(JavaPool::readWithRetry);
                completedRounds.incrementAndGet(thread);
            }
        } catch (Exception error) {
            fail(error);
        }
    }

    static void withConnection(ConnectionTask task) throws SQLException {
        try (var session = pool.getConnection()) {
            connections.add(session.unwrap(MariaDbConnection.class));
            task.run(session);
        }
    }

    interface Transaction {
        void run() throws SQLException;
    }

    /** Runs a transaction as frameworks do: disables autocommit, and retries after a deadlock error. */
    static void inTransaction(Connection session, Transaction transaction) throws SQLException {
        session.setAutoCommit(false);
        while (true) {
            try {
                transaction.run();
                session.commit();
                break;
            } catch (SQLException error) {
                if (error.getErrorCode() != DEADLOCK) {
                    throw error;
                }
                session.rollback();
            }
        }
        session.setAutoCommit(true);
    }

    /** Moves money between two accounts. The connector pipelines the commands of the batch. */
    static void transfer(Connection session, int from) throws SQLException {
        String sql = "UPDATE java_accounts SET amount = amount + ? WHERE id = ?";
        try (var update = session.prepareStatement(sql)) {
            for (int step = 0; step < 2; step++) {
                update.setInt(1, 2 * step - 1);
                update.setInt(2, from + step);
                update.addBatch();
            }
            update.executeBatch();
        }
        String log = "INSERT INTO java_log (account) VALUES (?)";
        try (var insert = session.prepareStatement(log, Statement.RETURN_GENERATED_KEYS)) {
            insert.setInt(1, from);
            insert.executeUpdate();
            try (var keys = insert.getGeneratedKeys()) {
                if (!keys.next()) {
                    throw new SQLException("the insert returned no generated key");
                }
            }
        }
    }

    /** The proxy does not repeat a read whose server crashed, so the application does. */
    static void readWithRetry(Connection session) throws SQLException {
        try {
            read(session);
        } catch (SQLException error) {
            if (error.getErrorCode() != DEADLOCK) {
                throw error;
            }
            read(session);
        }
    }

    static void read(Connection session) throws SQLException {
        session.setReadOnly(true);
        try (var statement = session.createStatement();
                var result = statement.executeQuery("SELECT SUM(amount) FROM java_accounts")) {
            result.next();
            if (result.getInt(1) != TOTAL) {
                throw new SQLException("wrong sum of all accounts: " + result.getInt(1));
            }
        }
        session.setReadOnly(false);
    }
}
