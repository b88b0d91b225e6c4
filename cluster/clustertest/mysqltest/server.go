// Package mysqltest runs a real MariaDB or MySQL server for tests, from a temporary directory and on a loopback address.
// It runs the program that LEASEMQ_MYSQL_SERVER names, or else mariadbd. Brokers log in as the user that the database
// guide creates. Only the tests themselves use the administrator.
package mysqltest

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	_ "github.com/go-sql-driver/mysql" // registers the driver

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/internal/testing/dbtest"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Password is the password in the URLs of a Server and its proxies.
const Password = "database-test-password"

const guideHeading = "Prepare MySQL or MariaDB"

// Grant returns the guide's GRANT statement for another database or user.
func Grant(t testing.TB, database, user string) string {
	_, privileges, _ := strings.Cut(dbtest.GuideSQL(t, guideHeading, Password), "GRANT ")
	privileges, _, _ = strings.Cut(privileges, " ON ")
	return fmt.Sprintf("GRANT %s ON %s.* TO %s", privileges, database, user)
}

// Server is a MariaDB or MySQL server. Its methods fail the test on errors, and must not be called concurrently.
type Server struct {
	dbtest.Server
	Addr    string // host and port, which stay the same after a restart
	MariaDB bool   // false for MySQL

	program  string
	settings []string
}

// Start creates and starts a server that is removed when the test ends. Each setting is a line of an option file, such as
// "log_bin=binlog". By default, only MySQL has a binary log.
//
// If the server is not installed, Start fails the test; see [tier.Missing].
func Start(t testing.TB, settings ...string) *Server {
	t.Helper()
	s := newServer(t, settings)
	s.write("init.sql", "FLUSH PRIVILEGES;\nCREATE USER admin IDENTIFIED BY '"+Password+"';\n"+
		"GRANT ALL ON *.* TO admin WITH GRANT OPTION;\n"+dbtest.GuideSQL(t, guideHeading, Password))
	if s.MariaDB {
		// mariadb-install-db needs the client package, and spends seconds on tables that the tests do not use.
		s.Run("sh", "-c", `mkdir data && { echo 'CREATE DATABASE mysql;'; echo 'USE mysql;'
			cat "$(dirname "$0")"/../share/m*/m*_system_tables.sql init.sql; } | "$0" "$@"`, s.program, s.options(), "--bootstrap", "--skip-log-bin")
	} else {
		s.Run(s.program, s.options(), "--initialize-insecure", "--init-file="+filepath.Join(s.Dir, "init.sql"))
	}
	s.Start()
	return s
}

func newServer(t testing.TB, settings []string) *Server {
	t.Helper()
	tier.External(t)
	installed, _ := exec.LookPath("mariadbd")
	program := cmp.Or(os.Getenv("LEASEMQ_MYSQL_SERVER"), installed, "/usr/sbin/mariadbd")
	version, err := exec.Command(program, "--no-defaults", "--version").Output()
	if err != nil {
		if os.Getenv("LEASEMQ_MYSQL_SERVER") != "" {
			t.Fail()
		}
		tier.Missing(t, "cannot run the database server: %v", err)
	}
	t.Logf("%s", version)
	s := &Server{
		Addr: clustertest.FreeAddresses(t, 1)[0], MariaDB: strings.Contains(string(version), "MariaDB"),
		program: program, settings: slices.Clone(settings),
	}
	s.Server = dbtest.Server{
		T: t, Dir: t.TempDir(), Attr: processAttributes(), Driver: "mysql", DataSource: s.DSN(),
		Launch: s.launch, StopSignal: syscall.SIGTERM, CrashSignal: syscall.SIGKILL,
	}
	t.Cleanup(func() {
		s.Crash()
		if t.Failed() {
			log, _ := os.ReadFile(filepath.Join(s.Dir, "server.log"))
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
		"[mysqld]", "datadir=" + filepath.Join(s.Dir, "data"), "tmpdir=" + s.Dir,
		"log_error=" + filepath.Join(s.Dir, "server.log"),
		"bind_address=" + host, "port=" + port, "server_id=" + port, "socket=socket",
		"skip_name_resolve", "secure_file_priv=" + s.Dir,
		"sync_binlog=1", "relay_log=relay", "performance_schema=OFF", "innodb_use_native_aio=OFF", "loose_mysqlx=OFF",
		"innodb_log_file_size=32M",
	}
	if os.Geteuid() == 0 {
		lines = append(lines, "user=root")
	}
	s.write("my.cnf", strings.Join(append(lines, s.settings...), "\n")+"\n")
	return "--defaults-file=" + filepath.Join(s.Dir, "my.cnf")
}

// StartReplica starts a replica of the server, as Follow does.
func (s *Server) StartReplica() (*Server, *clustertest.Proxy) {
	s.T.Helper()
	replica := newServer(s.T, nil)
	return replica, replica.Follow(s)
}

// Follow restarts primary with semi-synchronous replication that never times out. It replaces the data of s, which must be
// stopped, and starts s as a read-only replica. It returns the proxy that carries the replication traffic.
func (s *Server) Follow(primary *Server) *clustertest.Proxy {
	s.T.Helper()
	primary.Stop()
	primary.settings = slices.DeleteFunc(primary.settings, func(setting string) bool {
		return strings.Contains(setting, "semi") || strings.HasPrefix(setting, "read_only")
	})
	// Use a new binary log, which starts where the copy ends.
	primary.Run("sh", "-c", "rm -f data/replicated.* data/relay.*")
	primary.settings = append(primary.settings, "log_bin=replicated")
	s.settings = slices.Clone(primary.settings)
	s.Check(os.RemoveAll(filepath.Join(s.Dir, "data")))
	primary.Run("cp", "-Rp", "data", s.Dir)
	s.Check(os.RemoveAll(filepath.Join(s.Dir, "data", "auto.cnf"))) // MySQL's server UUID
	link := primary.Proxy()
	host, port, _ := net.SplitHostPort(link.Addr)
	change := fmt.Sprintf("CHANGE MASTER TO MASTER_HOST='%s', MASTER_PORT=%s, MASTER_USER='admin', "+
		"MASTER_PASSWORD='%s', "+
		"MASTER_CONNECT_RETRY=1, ", host, port, Password)
	if s.MariaDB {
		primary.settings = append(primary.settings,
			"rpl_semi_sync_master_enabled=ON", "rpl_semi_sync_master_timeout=86400000")
		s.settings = append(s.settings, "rpl_semi_sync_slave_enabled=ON")
		change += "MASTER_USE_GTID=no"
	} else {
		primary.settings = append(primary.settings, "plugin_load_add=semisync_source.so",
			"rpl_semi_sync_source_enabled=ON", "rpl_semi_sync_source_timeout=86400000")
		s.settings = append(s.settings, "plugin_load_add=semisync_replica.so",
			"rpl_semi_sync_replica_enabled=ON", "replica_parallel_workers=0")
		change = strings.NewReplacer("MASTER ", "REPLICATION SOURCE ", "MASTER", "SOURCE").Replace(change) +
			"SOURCE_RETRY_COUNT=0, GET_SOURCE_PUBLIC_KEY=1"
	}
	s.settings = append(s.settings, "read_only=ON")
	s.Start()
	primary.Start()
	s.Exec(change + "; START REPLICA")
	return link
}

// Promote makes a replica a primary that has no replicas, once it has applied the commits that it has received.
func (s *Server) Promote() {
	s.T.Helper()
	s.Exec("STOP REPLICA IO_THREAD")
	s.Await("count(*) > 0 FROM information_schema.processlist WHERE state LIKE '% has read all relay log%'")
	s.Exec("STOP REPLICA; RESET REPLICA ALL")
	s.Set("read_only", "OFF")
}

func (s *Server) write(name, text string) {
	s.Check(os.WriteFile(filepath.Join(s.Dir, name), []byte(text), 0o600))
}

// URL returns the URL for brokers. It ends in a parameter, so callers can append more with "&".
func (s *Server) URL() string {
	return "mysql://leasemq:" + Password + "@" + s.Addr + "/leasemq?ssl-mode=DISABLED"
}

// DSN returns the argument of sql.Open for the administrator.
func (s *Server) DSN() string {
	return "admin:" + Password + "@tcp(" + s.Addr + ")/leasemq?multiStatements=true&autocommit=1"
}

// Dump runs the guide's dump command in dir, as the administrator.
func (s *Server) Dump(dir string) error { return s.runClient(dir, "admin", "mysqldump") }

// Load runs the guide's restore command in dir, as the brokers' user.
func (s *Server) Load(dir string) error { return s.runClient(dir, "leasemq", "mysql") }

func (s *Server) runClient(dir, user, program string) error {
	host, port, _ := net.SplitHostPort(s.Addr)
	options := fmt.Sprintf("[client]\nhost=%s\nport=%s\nuser=%s\npassword=%s\n", host, port, user, Password)
	if err := os.WriteFile(filepath.Join(dir, ".my.cnf"), []byte(options), 0o600); err != nil {
		return err
	}
	return s.RunGuideCommand(dir, filepath.Dir(s.program), program, "HOME="+dir)
}

// Proxy starts a proxy to the server that runs until the test ends.
func (s *Server) Proxy() *clustertest.Proxy { return clustertest.StartProxy(s.T, s.Addr, s.URL()) }

func (s *Server) launch() *exec.Cmd {
	s.T.Helper()
	cmd := s.Command(s.program, s.options())
	s.Check(cmd.Start())
	return cmd
}

// Set changes a global variable, now and after restarts.
func (s *Server) Set(name, value string) {
	s.T.Helper()
	s.Exec("SET GLOBAL " + name + " = " + value)
	s.settings = append(s.settings, name+"="+value)
}
