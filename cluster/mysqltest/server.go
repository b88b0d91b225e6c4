// Package mysqltest runs a real MariaDB or MySQL server for tests, from a temporary directory and on a loopback address.
// It runs the program that LEASEMQ_MYSQL_SERVER names, or else mariadbd.
package mysqltest

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql" // registers the driver

	"github.com/leasemq/broker/cluster/clustertest"
)

// Password is the password in the URLs of a Server and its proxies.
const Password = "database-test-password"

const timeout = 2 * time.Minute

// Server is a MariaDB or MySQL server. Its methods fail the test on errors, and must not be called concurrently.
type Server struct {
	Addr    string // host and port, which stay the same after a restart
	MariaDB bool   // false for MySQL

	t            testing.TB
	program, dir string
	settings     []string
	process      *exec.Cmd // nil while the server is stopped
}

// Start creates and starts a server that is removed when the test ends. Each setting is a line of an option file, such as
// "log_bin=binlog". By default, only MySQL has a binary log.
//
// If the server is not installed, Start skips the test. With CI=true, Start fails the test instead.
func Start(t testing.TB, settings ...string) *Server {
	t.Helper()
	s := newServer(t, settings)
	s.write("init.sql", "FLUSH PRIVILEGES;\nCREATE DATABASE leasemq;\nCREATE USER leasemq IDENTIFIED BY '"+Password+"';\n"+
		"GRANT ALL ON *.* TO leasemq WITH GRANT OPTION;\n")
	if s.MariaDB {
		// mariadb-install-db needs the client package, and spends seconds on tables that the tests do not use.
		s.run(exec.Command("sh", "-c", `mkdir data && { echo 'CREATE DATABASE mysql;'; echo 'USE mysql;'
			cat "$(dirname "$0")"/../share/m*/m*_system_tables.sql init.sql; } | "$0" "$@"`, s.program, s.options(), "--bootstrap", "--skip-log-bin"))
	} else {
		s.run(exec.Command(s.program, s.options(), "--initialize-insecure", "--init-file="+filepath.Join(s.dir, "init.sql")))
	}
	s.Start()
	return s
}

func newServer(t testing.TB, settings []string) *Server {
	t.Helper()
	installed, _ := exec.LookPath("mariadbd")
	program := cmp.Or(os.Getenv("LEASEMQ_MYSQL_SERVER"), installed, "/usr/sbin/mariadbd")
	version, err := exec.Command(program, "--no-defaults", "--version").Output()
	if err != nil {
		if os.Getenv("CI") == "true" || os.Getenv("LEASEMQ_MYSQL_SERVER") != "" {
			t.Fail()
		}
		t.Skipf("cannot run the database server; run make deps: %v", err)
	}
	t.Logf("%s", version)
	s := &Server{
		Addr: clustertest.FreeAddresses(t, 1)[0], MariaDB: strings.Contains(string(version), "MariaDB"),
		t: t, program: program, dir: t.TempDir(), settings: slices.Clone(settings),
	}
	t.Cleanup(func() {
		s.Crash()
		if t.Failed() {
			log, _ := os.ReadFile(filepath.Join(s.dir, "server.log"))
			t.Logf("end of the database server's log:\n%s", log[max(len(log)-3000, 0):])
		}
	})
	return s
}

// options writes the option file, and returns the argument that names it. A server ignores the "loose" options that it
// does not know.
func (s *Server) options() string {
	host, port, _ := net.SplitHostPort(s.Addr)
	lines := []string{
		"[mysqld]", "datadir=" + filepath.Join(s.dir, "data"), "tmpdir=" + s.dir, "log_error=" + filepath.Join(s.dir, "server.log"),
		"bind_address=" + host, "port=" + port, "server_id=" + port, "socket=socket", "skip_name_resolve", "secure_file_priv=" + s.dir,
		"sync_binlog=1", "relay_log=relay", "performance_schema=OFF", "innodb_use_native_aio=OFF", "loose_mysqlx=OFF",
		"innodb_log_file_size=32M",
	}
	if os.Geteuid() == 0 {
		lines = append(lines, "user=root")
	}
	s.write("my.cnf", strings.Join(append(lines, s.settings...), "\n")+"\n")
	return "--defaults-file=" + filepath.Join(s.dir, "my.cnf")
}

// StartReplica restarts the server with semi-synchronous replication that never times out, and starts a read-only
// replica of it. It also returns the proxy that carries the replication traffic.
func (s *Server) StartReplica() (*Server, *clustertest.Proxy) {
	s.t.Helper()
	s.Stop()
	s.settings = append(s.settings, "log_bin=replicated") // a new binary log, which starts where the copy ends
	replica := newServer(s.t, s.settings)
	s.run(exec.Command("cp", "-Rp", "data", replica.dir))
	s.check(os.RemoveAll(filepath.Join(replica.dir, "data", "auto.cnf"))) // MySQL's server UUID
	link := s.Proxy()
	host, port, _ := net.SplitHostPort(link.Addr)
	change := fmt.Sprintf("CHANGE MASTER TO MASTER_HOST='%s', MASTER_PORT=%s, MASTER_USER='leasemq', MASTER_PASSWORD='%s', "+
		"MASTER_CONNECT_RETRY=1, ", host, port, Password)
	if s.MariaDB {
		s.settings = append(s.settings, "rpl_semi_sync_master_enabled=ON", "rpl_semi_sync_master_timeout=86400000")
		replica.settings = append(replica.settings, "rpl_semi_sync_slave_enabled=ON")
		change += "MASTER_USE_GTID=no"
	} else {
		s.settings = append(s.settings, "plugin_load_add=semisync_source.so", "rpl_semi_sync_source_enabled=ON", "rpl_semi_sync_source_timeout=86400000")
		replica.settings = append(replica.settings, "plugin_load_add=semisync_replica.so", "rpl_semi_sync_replica_enabled=ON", "replica_parallel_workers=0")
		change = strings.NewReplacer("MASTER ", "REPLICATION SOURCE ", "MASTER", "SOURCE").Replace(change) + "SOURCE_RETRY_COUNT=0, GET_SOURCE_PUBLIC_KEY=1"
	}
	s.Start()
	replica.Start()
	replica.Set("read_only", "ON")
	replica.Exec(change + "; START REPLICA")
	return replica, link
}

// Promote makes a replica a primary that has no replicas, once it has applied the commits that it has received.
func (s *Server) Promote() {
	s.t.Helper()
	s.Exec("STOP REPLICA IO_THREAD")
	s.Await("count(*) > 0 FROM information_schema.processlist WHERE state LIKE '% has read all relay log%'")
	s.Exec("STOP REPLICA; RESET REPLICA ALL")
	s.Set("read_only", "OFF")
}

func (s *Server) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatalf("MySQL test server: %v", err)
	}
}

func (s *Server) write(name, text string) {
	s.check(os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600))
}

func (s *Server) run(cmd *exec.Cmd) {
	s.t.Helper()
	cmd.Dir = s.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		s.t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
}

// URL returns the URL of an administrator's connection to the database "leasemq". It ends in a parameter, so callers can
// append more with "&".
func (s *Server) URL() string {
	return "mysql://leasemq:" + Password + "@" + s.Addr + "/leasemq?ssl-mode=DISABLED"
}

// DSN is like URL, but for sql.Open.
func (s *Server) DSN() string {
	return "leasemq:" + Password + "@tcp(" + s.Addr + ")/leasemq?multiStatements=true&autocommit=1"
}

// Proxy starts a proxy to the server that runs until the test ends.
func (s *Server) Proxy() *clustertest.Proxy { return clustertest.StartProxy(s.t, s.Addr, s.URL()) }

// Start starts a stopped server and waits until it accepts connections.
func (s *Server) Start() {
	s.t.Helper()
	cmd := exec.Command(s.program, s.options())
	cmd.SysProcAttr = processAttributes()
	s.check(cmd.Start())
	s.process = cmd
	s.Await("true")
}

// Stop disconnects all clients and shuts the server down cleanly.
func (s *Server) Stop() { s.signal(syscall.SIGTERM) }

// Crash kills the server, so the next start has to recover from the redo log.
func (s *Server) Crash() { s.signal(syscall.SIGKILL) }

func (s *Server) signal(sig os.Signal) {
	if s.process != nil {
		_ = s.process.Process.Signal(sig)
		_ = s.process.Wait()
		s.process = nil
	}
}

// Restart stops the server cleanly and starts it again.
func (s *Server) Restart() {
	s.Stop()
	s.Start()
}

// Backup stops the server, copies its files and starts it again.
//
// The returned function simulates a failover to an asynchronous replica. It crashes the server and restarts from the
// copy, losing every commit made after the backup. Call the function at most once.
func (s *Server) Backup() (restore func()) {
	name := fmt.Sprint("backup-", time.Now().UnixNano())
	s.Stop()
	s.run(exec.Command("cp", "-Rp", "data", name))
	s.Start()
	return func() {
		s.Crash()
		data := filepath.Join(s.dir, "data")
		s.check(os.RemoveAll(data))
		s.check(os.Rename(filepath.Join(s.dir, name), data))
		s.Start()
	}
}

// query runs SQL on a new connection. If dest is not empty, the first result row is scanned into dest.
func (s *Server) query(text string, dest ...any) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	db, err := sql.Open("mysql", s.DSN())
	if err != nil {
		return err
	}
	defer db.Close()
	if len(dest) > 0 {
		return db.QueryRowContext(ctx, text).Scan(dest...)
	}
	_, err = db.ExecContext(ctx, text)
	return err
}

// Exec runs SQL statements.
func (s *Server) Exec(sql string) {
	s.t.Helper()
	s.check(s.query(sql))
}

// Int runs a query that returns one integer.
func (s *Server) Int(sql string) (n int64) {
	s.t.Helper()
	s.check(s.query(sql, &n))
	return n
}

// Await waits until an SQL expression is true.
func (s *Server) Await(condition string) {
	s.t.Helper()
	for deadline := time.Now().Add(timeout); ; time.Sleep(20 * time.Millisecond) {
		var ok bool
		err := s.query("SELECT "+condition, &ok)
		if ok {
			return
		}
		if time.Now().After(deadline) {
			s.t.Fatalf("timed out waiting for SELECT %s; last error: %v", condition, err)
		}
	}
}

// Set changes a global variable, now and after restarts.
func (s *Server) Set(name, value string) {
	s.t.Helper()
	s.Exec("SET GLOBAL " + name + " = " + value)
	s.settings = append(s.settings, name+"="+value)
}
