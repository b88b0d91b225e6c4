// Package dbtest controls the process of a database server for the packages mysqltest and postgrestest.
package dbtest

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

const timeout = 2 * time.Minute

// Server is a database server. Its methods fail the test on errors, and must not be called concurrently.
type Server struct {
	T                       testing.TB
	Dir                     string               // working directory; the database's files are in "data" below it
	Attr                    *syscall.SysProcAttr // of the server and all other commands
	Driver, DataSource      string               // arguments of sql.Open for the administrator
	Launch                  func() *exec.Cmd     // starts the server's process
	StopSignal, CrashSignal os.Signal

	process *exec.Cmd // nil while the server is stopped
}

// Check fails the test if err is not nil.
func (s *Server) Check(err error) {
	s.T.Helper()
	if err != nil {
		s.T.Fatalf("%s test server: %v", s.Driver, err)
	}
}

// Command returns a command that runs in the server's directory, as the server's user.
func (s *Server) Command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Dir = s.Dir
	cmd.SysProcAttr = s.Attr
	return cmd
}

// Run runs a Command and waits for it to succeed.
func (s *Server) Run(name string, args ...string) {
	s.T.Helper()
	if out, err := s.Command(name, args...).CombinedOutput(); err != nil {
		s.T.Fatalf("%s: %v\n%s", name, err, out)
	}
}

// Start starts a stopped server and waits until it accepts connections.
func (s *Server) Start() {
	s.T.Helper()
	s.process = s.Launch()
	s.Await("true")
}

// Stop disconnects all clients and shuts the server down cleanly.
func (s *Server) Stop() { s.signal(s.StopSignal) }

// Crash ends the server without a checkpoint, so the next start has to recover from its log.
func (s *Server) Crash() { s.signal(s.CrashSignal) }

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
	s.Run("cp", "-Rp", "data", name)
	s.Start()
	return func() {
		s.Crash()
		data := filepath.Join(s.Dir, "data")
		s.Check(os.RemoveAll(data))
		s.Check(os.Rename(filepath.Join(s.Dir, name), data))
		s.Start()
	}
}

// query runs SQL on a new connection. If dest is not empty, the first result row is scanned into dest.
func (s *Server) query(text string, dest ...any) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	db, err := sql.Open(s.Driver, s.DataSource)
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

// Exec runs SQL statements as the administrator.
func (s *Server) Exec(sql string) {
	s.T.Helper()
	s.Check(s.query(sql))
}

// Int runs a query that returns one integer.
func (s *Server) Int(sql string) (n int64) {
	s.T.Helper()
	s.Check(s.query(sql, &n))
	return n
}

// Await waits until an SQL expression is true.
func (s *Server) Await(condition string) {
	s.T.Helper()
	for deadline := time.Now().Add(timeout); ; time.Sleep(20 * time.Millisecond) {
		var ok bool
		err := s.query("SELECT "+condition, &ok)
		if ok {
			return
		}
		if time.Now().After(deadline) {
			s.T.Fatalf("timed out waiting for SELECT %s; last error: %v", condition, err)
		}
	}
}
