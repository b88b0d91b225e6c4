// Package postgrestest runs a real PostgreSQL server for tests, from a temporary directory and on a loopback address.
package postgrestest

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/leasemq/broker/cluster/clustertest"
)

// Password is the password in the URLs of a Server and its proxies.
const Password = "database-test-password"

const timeout = 2 * time.Minute

// Server is a PostgreSQL server. Its methods fail the test on errors, and must not be called concurrently.
type Server struct {
	Addr string // host and port, which stay the same after a restart

	t        testing.TB
	bin, dir string
	attr     *syscall.SysProcAttr
	process  *exec.Cmd // nil while the server is stopped
}

// Start creates and starts a server that is removed when the test ends. Each setting is a line of postgresql.conf.
//
// If PostgreSQL is not installed, Start skips the test. With CI=true, Start fails the test instead.
func Start(t testing.TB, settings ...string) *Server {
	t.Helper()
	s := newServer(t)
	s.run("sh", "-c", "echo "+Password+" >password")
	s.run(filepath.Join(s.bin, "initdb"), "-D", "data", "-U", "leasemq", "--pwfile=password", "--auth=md5",
		"--no-sync", "--no-locale", "--encoding=UTF8")
	s.check(os.WriteFile(filepath.Join(s.dir, "data", "postgresql.conf"), []byte(strings.Join(settings, "\n")), 0o600))
	s.Start()
	return s
}

// StartReplica starts a synchronous replica of the server, as Follow does.
func (s *Server) StartReplica() (*Server, *clustertest.Proxy) {
	replica := newServer(s.t)
	return replica, replica.Follow(s)
}

// Follow replaces the data of a stopped server, and starts it as the synchronous replica of primary. It returns the
// proxy that carries the replication traffic.
func (s *Server) Follow(primary *Server) *clustertest.Proxy {
	s.t.Helper()
	link := primary.Proxy()
	s.check(os.RemoveAll(filepath.Join(s.dir, "data")))
	s.run(filepath.Join(s.bin, "pg_basebackup"), "-D", "data", "-d", link.URL(), "--write-recovery-conf", "--checkpoint=fast", "--no-sync")
	s.Start()
	primary.Set("synchronous_standby_names", "*")
	// The checkpointer process activates the setting. The commit then waits until the replica has caught up.
	primary.Exec("CHECKPOINT; CHECKPOINT; SELECT pg_logical_emit_message(true, '', '')")
	return link
}

// Promote makes a replica a primary that has no replicas.
func (s *Server) Promote() {
	s.t.Helper()
	s.Exec("SELECT pg_promote()")
	s.Await("NOT pg_is_in_recovery()")
}

func newServer(t testing.TB) *Server {
	t.Helper()
	s := &Server{t: t, bin: findBinaries(t), Addr: clustertest.FreeAddresses(t, 1)[0]}
	s.createDir()
	t.Cleanup(func() {
		s.Crash()
		if log, _ := os.ReadFile(filepath.Join(s.dir, "log")); t.Failed() {
			t.Logf("end of the PostgreSQL log:\n%s", log[max(len(log)-3000, 0):])
		}
		s.check(os.RemoveAll(s.dir))
	})
	return s
}

// createDir creates the server's directory in a place that the server process can access. If the tests run as root, the
// server runs as an unprivileged user, who may have no access to t.TempDir or TMPDIR. In that case, createDir falls
// back to /tmp.
func (s *Server) createDir() {
	var err error
	for _, parent := range []string{os.TempDir(), "/tmp"} {
		s.dir, err = os.MkdirTemp(parent, "leasemq-postgres-")
		s.check(err)
		s.attr, err = processAttributes(s.dir)
		s.check(err)
		if err = s.command("true").Run(); err == nil {
			return
		}
		s.check(os.Remove(s.dir))
	}
	s.check(err)
}

func findBinaries(t testing.TB) string {
	if found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb"); len(found) > 0 {
		return filepath.Dir(found[len(found)-1])
	}
	path, err := exec.LookPath("initdb")
	if err != nil {
		if os.Getenv("CI") == "true" {
			t.Fail()
		}
		t.Skip("PostgreSQL is not installed; run make deps")
	}
	return filepath.Dir(path)
}

func (s *Server) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatalf("PostgreSQL test server: %v", err)
	}
}

func (s *Server) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Dir, cmd.SysProcAttr = s.dir, s.attr
	return cmd
}

func (s *Server) run(name string, args ...string) {
	s.t.Helper()
	if out, err := s.command(name, args...).CombinedOutput(); err != nil {
		s.t.Fatalf("%s: %v\n%s", name, err, out)
	}
}

// URL returns the connection string of a superuser. The string ends in a URL parameter, so callers can append more
// parameters with "&".
func (s *Server) URL() string {
	return "postgres://leasemq:" + Password + "@" + s.Addr + "/postgres?sslmode=disable"
}

// Proxy starts a proxy to the server that runs until the test ends.
func (s *Server) Proxy() *clustertest.Proxy { return clustertest.StartProxy(s.t, s.Addr, s.URL()) }

// Start starts a stopped server and waits until it accepts connections.
func (s *Server) Start() {
	s.t.Helper()
	log, err := os.OpenFile(filepath.Join(s.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	s.check(err)
	defer log.Close()
	host, port, _ := net.SplitHostPort(s.Addr)
	cmd := s.command(filepath.Join(s.bin, "postgres"), "-D", "data", "-h", host, "-p", port, "-k", "")
	cmd.Stderr = log
	s.check(cmd.Start())
	s.process = cmd
	s.Await("true")
}

// Stop disconnects all clients and shuts the server down cleanly.
func (s *Server) Stop() { s.signal(syscall.SIGINT) }

// Crash ends all server processes without a checkpoint, so the next start has to recover from the write-ahead log.
func (s *Server) Crash() { s.signal(syscall.SIGQUIT) }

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
	s.run("cp", "-Rp", "data", name)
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
func (s *Server) query(sql string, dest ...any) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := pgx.Connect(ctx, s.URL())
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if len(dest) > 0 {
		return conn.QueryRow(ctx, sql).Scan(dest...)
	}
	_, err = conn.Exec(ctx, sql)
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

// Set changes a server setting and waits until the server has reloaded it.
func (s *Server) Set(name, value string) {
	s.t.Helper()
	s.Exec(fmt.Sprintf("ALTER SYSTEM SET %s = '%s'", name, value))
	s.Exec("SELECT pg_reload_conf()")
	s.Await(fmt.Sprintf("current_setting('%s') = '%s'", name, value))
}
