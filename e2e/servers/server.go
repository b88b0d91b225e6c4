// Package servers runs LeaseMQ's competitors on loopback ports, for benchmarks and differential tests. It also provides
// the process handling that broker-bench uses for LeaseMQ itself.
package servers

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	startTimeout = 5 * time.Minute // Generous, because a JVM starts slowly on a busy machine.
	stopTimeout  = 30 * time.Second
	pollInterval = 5 * time.Millisecond
	maxLogBytes  = 8 << 10
)

// Server is a running server process.
type Server struct {
	Addresses map[string]string // Maps a listener name, such as "stomp", to its host:port.
	PIDs      []int             // The processes whose resource usage counts as the server's.
	Version   string

	cmd    *exec.Cmd
	log    logTail
	exited chan struct{}
	err    error   // The result of cmd.Wait. It is valid once exited is closed.
	helper *Server // A process that must be stopped after this one, or nil.

	killSignal os.Signal // What Kill sends.
}

// Start starts cmd. The caller must call Stop or Kill.
func Start(cmd *exec.Cmd) (*Server, error) {
	s := &Server{cmd: cmd, exited: make(chan struct{}), Addresses: map[string]string{}, killSignal: os.Kill}
	cmd.Stdout = &s.log
	cmd.Stderr = &s.log
	cmd.WaitDelay = time.Second
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	s.PIDs = []int{cmd.Process.Pid}
	go func() {
		s.err = cmd.Wait()
		close(s.exited)
	}()
	return s, nil
}

// Await polls ready until it returns true. If the server exits or the wait times out, Await kills the server and returns
// an error that includes the end of the server's output.
func (s *Server) Await(ctx context.Context, ready func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for !ready() {
		select {
		case <-time.After(pollInterval):
			continue
		case <-ctx.Done():
		case <-s.exited:
		}
		s.Kill()
		return fmt.Errorf("broker did not start: %w: %s", cmp.Or(ctx.Err(), s.err, io.EOF), s.log.bytes())
	}
	return nil
}

// Stop asks the server to shut down, and kills it if that takes too long. It returns an error unless the server exits
// with code 0.
func (s *Server) Stop() error {
	if s.cmd.Process.Signal(syscall.SIGTERM) == nil {
		select {
		case <-s.exited:
		case <-time.After(stopTimeout):
		}
	}
	s.Kill()
	if s.err != nil {
		return fmt.Errorf("broker failed: %w: %s", s.err, s.log.bytes())
	}
	return nil
}

// Kill ends the server immediately and waits for it to exit.
func (s *Server) Kill() {
	_ = s.cmd.Process.Signal(s.killSignal) // Fails only if the process has already exited.
	<-s.exited
	if s.helper != nil {
		s.helper.Kill()
	}
}

// logTail keeps the end of a process's output.
type logTail struct {
	mu   sync.Mutex
	text []byte
}

// Write implements io.Writer.
func (l *logTail) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, p...)
	l.text = slices.Delete(l.text, 0, max(0, len(l.text)-maxLogBytes))
	return len(p), nil
}

func (l *logTail) bytes() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	return bytes.Clone(bytes.TrimSpace(l.text))
}

// freePorts returns n different loopback ports that are currently unused.
func freePorts(n int) (ports []int, err error) {
	for range n {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer ln.Close()
		ports = append(ports, ln.Addr().(*net.TCPAddr).Port)
	}
	return ports, nil
}

// startListening starts cmd and waits until it accepts connections on the given loopback port.
func startListening(ctx context.Context, cmd *exec.Cmd, listener string, port int) (*Server, error) {
	s, err := Start(cmd)
	if err != nil {
		return nil, err
	}
	s.Addresses[listener] = fmt.Sprint("127.0.0.1:", port)
	return s, s.AwaitListener(ctx, listener)
}

// AwaitListener is like Await, and waits until the listener's address accepts connections.
func (s *Server) AwaitListener(ctx context.Context, listener string) error {
	return s.Await(ctx, func() bool {
		conn, err := net.Dial("tcp", s.Addresses[listener])
		return err == nil && conn.Close() == nil
	})
}
