// Package postgrestest runs a real PostgreSQL server for tests, from a temporary directory and on a loopback address.
// Brokers log in as the user that the database guide creates. Only the tests themselves use the superuser.
package postgrestest

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib" // registers the driver

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/internal/testing/dbtest"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Password is the password in the URLs of a Server and its proxies.
const Password = "database-test-password"

const loopback = "127.0.0.1"

// Server is a PostgreSQL server. Its methods fail the test on errors, and must not be called concurrently.
type Server struct {
	dbtest.Server
	Addr string // host and port, which stay the same after a restart

	bin string
}

// Start creates and starts a server that is removed when the test ends. Each setting is a line of postgresql.conf.
//
// If PostgreSQL is not installed, Start fails the test; see [tier.Missing].
func Start(t testing.TB, settings ...string) *Server {
	t.Helper()
	return StartAt(t, loopback, settings...)
}

// StartAt is like Start, but listens on the given IP address of a virtual network.
func StartAt(t testing.TB, host string, settings ...string) *Server {
	t.Helper()
	s := newServer(t, host)
	s.Run("sh", "-c", "echo "+Password+" >password")
	s.Run(filepath.Join(s.bin, "initdb"), "-D", "data", "-U", "postgres", "--pwfile=password", "--auth=md5",
		"--no-sync", "--no-locale", "--encoding=UTF8")
	s.Run("sh", "-c", "echo host all all all md5 >>data/pg_hba.conf")
	s.followGuide()
	s.Check(os.WriteFile(filepath.Join(s.Dir, "data", "postgresql.conf"), []byte(strings.Join(settings, "\n")), 0o600))
	s.Start()
	return s
}

// followGuide creates the brokers' user and database. It acts as the administrator of a managed database, who is not a
// superuser.
func (s *Server) followGuide() {
	s.T.Helper()
	sql := "CREATE USER customer CREATEDB CREATEROLE;\nSET SESSION AUTHORIZATION customer;\n" +
		dbtest.GuideSQL(s.T, "Prepare PostgreSQL", Password)
	s.Run("sh", "-c", `echo "$1" | "$0" --single -F -D data -c exit_on_error=on postgres`,
		filepath.Join(s.bin, "postgres"), sql)
}

// StartReplica starts a synchronous replica of the server, as Follow does.
func (s *Server) StartReplica() (*Server, *clustertest.Proxy) {
	replica := newServer(s.T, loopback)
	return replica, replica.Follow(s)
}

// Follow replaces the data of a stopped server, and starts it as the synchronous replica of primary. It returns the
// proxy that carries the replication traffic.
func (s *Server) Follow(primary *Server) *clustertest.Proxy {
	s.T.Helper()
	link := primary.Proxy()
	s.Check(os.RemoveAll(filepath.Join(s.Dir, "data")))
	s.Run(filepath.Join(s.bin, "pg_basebackup"), "-D", "data", "-d", adminURL(link.Addr),
		"--write-recovery-conf", "--checkpoint=fast", "--no-sync")
	s.Start()
	primary.Set("synchronous_standby_names", "*")
	// The checkpointer process activates the setting. The commit then waits until the replica has caught up.
	primary.Exec("CHECKPOINT; CHECKPOINT; SELECT pg_logical_emit_message(true, '', '')")
	return link
}

// Promote makes a replica a primary that has no replicas.
func (s *Server) Promote() {
	s.T.Helper()
	s.Exec("SELECT pg_promote()")
	s.Await("NOT pg_is_in_recovery()")
}

func newServer(t testing.TB, host string) *Server {
	t.Helper()
	s := &Server{bin: findBinaries(t), Addr: strings.Replace(clustertest.FreeAddresses(t, 1)[0], loopback, host, 1)}
	s.Server = dbtest.Server{
		T:           t,
		Driver:      "pgx",
		DataSource:  adminURL(s.Addr),
		Launch:      s.launch,
		StopSignal:  syscall.SIGINT,
		CrashSignal: syscall.SIGQUIT,
	}
	s.createDir()
	t.Cleanup(func() {
		s.Crash()
		if log, _ := os.ReadFile(filepath.Join(s.Dir, "log")); t.Failed() {
			t.Logf("end of the PostgreSQL log:\n%s", log[max(len(log)-3000, 0):])
		}
		s.Check(os.RemoveAll(s.Dir))
	})
	return s
}

// createDir creates the server's directory in a place that the server process can access. If the tests run as root, the
// server runs as an unprivileged user, who may have no access to t.TempDir or TMPDIR. In that case, createDir falls
// back to /tmp.
func (s *Server) createDir() {
	var err error
	for _, parent := range []string{os.TempDir(), "/tmp"} {
		s.Dir, err = os.MkdirTemp(parent, "leasemq-postgres-")
		s.Check(err)
		s.Attr, err = processAttributes(s.Dir)
		s.Check(err)
		if err = s.Command("true").Run(); err == nil {
			return
		}
		s.Check(os.Remove(s.Dir))
	}
	s.Check(err)
}

func findBinaries(t testing.TB) string {
	tier.External(t)
	if found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb"); len(found) > 0 {
		return filepath.Dir(found[len(found)-1])
	}
	path, err := exec.LookPath("initdb")
	if err != nil {
		tier.Missing(t, "PostgreSQL is not installed")
	}
	return filepath.Dir(path)
}

// URL returns the connection string for brokers. The string ends in a URL parameter, so callers can append more
// parameters with "&".
func (s *Server) URL() string {
	return "postgres://leasemq:" + Password + "@" + s.Addr + "/leasemq?sslmode=disable"
}

func adminURL(addr string) string {
	return "postgres://postgres:" + Password + "@" + addr + "/leasemq?sslmode=disable"
}

// Dump runs the guide's dump command in dir.
func (s *Server) Dump(dir string) error { return s.runClient(dir, "pg_dump") }

// Load runs the guide's restore command in dir.
func (s *Server) Load(dir string) error { return s.runClient(dir, "pg_restore") }

func (s *Server) runClient(dir, program string) error {
	host, port, _ := net.SplitHostPort(s.Addr)
	return s.RunGuideCommand(dir, s.bin, program,
		"PGHOST="+host, "PGPORT="+port, "PGUSER=leasemq", "PGPASSWORD="+Password)
}

// Proxy starts a proxy to the server that runs until the test ends.
func (s *Server) Proxy() *clustertest.Proxy { return clustertest.StartProxy(s.T, s.Addr, s.URL()) }

func (s *Server) launch() *exec.Cmd {
	s.T.Helper()
	log, err := os.OpenFile(filepath.Join(s.Dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	s.Check(err)
	defer log.Close()
	host, port, _ := net.SplitHostPort(s.Addr)
	cmd := s.Command(filepath.Join(s.bin, "postgres"), "-D", "data", "-h", host, "-p", port, "-k", "")
	cmd.Stderr = log
	s.startProcess(cmd)
	return cmd
}

func (s *Server) startProcess(cmd *exec.Cmd) {
	s.T.Helper()
	// The server exits when the thread that started it ends, so keep that thread from goroutines that would end it.
	started := make(chan error)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		started <- cmd.Start()
		<-s.T.Context().Done()
	}()
	s.Check(<-started)
}

// Set changes a server setting and waits until the server has reloaded it.
func (s *Server) Set(name, value string) {
	s.T.Helper()
	s.Exec(fmt.Sprintf("ALTER SYSTEM SET %s = '%s'", name, value))
	s.Exec("SELECT pg_reload_conf()")
	s.Await(fmt.Sprintf("current_setting('%s') = '%s'", name, value))
}
