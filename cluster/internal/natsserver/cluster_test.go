package natsserver

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster/internal/jetstream"
	"github.com/leasemq/broker/cluster/internal/natstest"
	"github.com/leasemq/broker/internal/testing/clustertest"
	"github.com/leasemq/broker/internal/wait"
)

func TestMain(m *testing.M) { natstest.Main(m) }

func skipIfShort(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("waits for NATS elections in real time")
	}
}

func discardLogger() *slog.Logger {
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError + 1}))
}

// servers is a cluster of three embedded servers that accept clients on loopback.
type servers struct {
	t       testing.TB
	options [replicas]Options
	running [replicas]*Server
}

func startServers(t testing.TB, tune func(i int, o *Options)) *servers {
	ports := clustertest.FreeAddresses(t, replicas)
	s := &servers{t: t}
	for i := range s.options {
		s.options[i] = Options{
			Name: fmt.Sprint("s", i), Cluster: "test", Dir: t.TempDir(), Listen: ports[i], Routes: ports,
			Secret: "secret", MaxBytes: 256 << 20, Logger: discardLogger(),
		}
		if tune != nil {
			tune(i, &s.options[i])
		}
		s.start(i)
	}
	t.Cleanup(func() {
		for i := range s.running {
			s.stop(i)
		}
	})
	return s
}

func (s *servers) start(i int) {
	s.t.Helper()
	var err error
	if s.running[i], err = Start(s.options[i]); err != nil {
		s.t.Fatal(err)
	}
}

func (s *servers) stop(i int) {
	if s.running[i] != nil {
		s.running[i].Close()
		s.running[i] = nil
	}
}

// connect opens in-process connections to server i.
func (s *servers) connect(i int) (nc, system *nats.Conn) {
	s.t.Helper()
	nc, err := jetstream.Connect("", s.running[i].Client())
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(nc.Close)
	if system, err = jetstream.Connect("", s.running[i].SystemClient()); err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(system.Close)
	return nc, system
}

func testContext(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// open opens the log through server i.
func (s *servers) open(i int) *jetstream.Log {
	s.t.Helper()
	nc, system := s.connect(i)
	l, err := jetstream.Open(testContext(s.t), jetstream.Options{
		Conn: nc, System: system, Name: "test", MaxBytes: 64 << 20, Server: s.running[i], AckTimeout: time.Second, Logger: discardLogger(),
	})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = l.Close() }) // the connection may already be closed
	return l
}

// group returns the name of the stream's Raft group on server i.
func (s *servers) group(i int) string {
	for name := range s.running[i].groups() {
		if name != metaGroup {
			return name
		}
	}
	return ""
}

func (s *servers) await(what string, done func() bool) {
	s.t.Helper()
	for ctx := testContext(s.t); !done(); {
		if wait.Sleep(ctx, 20*time.Millisecond) != nil {
			s.t.Fatalf("timed out waiting for %s", what)
		}
	}
}
