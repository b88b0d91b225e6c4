package jetstream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/natsserver"
	"github.com/leasemq/broker/cluster/internal/natstest"
	"github.com/leasemq/broker/internal/testing/clustertest"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestMain(m *testing.M) { natstest.Main(m) }

func skipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("waits for NATS elections in real time")
	}
}

func discardLogger() *slog.Logger {
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError + 1}))
}

// servers is a cluster of three embedded servers.
type servers struct {
	ackTimeout time.Duration
	t          *testing.T
	options    [replicas]natsserver.Options
	running    [replicas]*natsserver.Server
}

func startServers(t *testing.T) *servers {
	ports := clustertest.FreeAddresses(t, replicas)
	s := &servers{t: t, ackTimeout: time.Second}
	for i := range s.options {
		s.options[i] = natsserver.Options{
			Name: fmt.Sprint("s", i), Cluster: "test", Dir: t.TempDir(), Listen: ports[i], Routes: ports,
			Secret: "secret", MaxBytes: 256 << 20, Logger: discardLogger(),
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
	if s.running[i], err = natsserver.Start(s.options[i]); err != nil {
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
	nc, err := Connect("", s.running[i].Client())
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(nc.Close)
	if system, err = Connect("", s.running[i].SystemClient()); err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(system.Close)
	return nc, system
}

func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// open opens the log through server i.
func (s *servers) open(i int) *Log {
	s.t.Helper()
	nc, system := s.connect(i)
	l, err := Open(testContext(s.t), Options{
		Conn: nc, System: system, Name: "test", MaxBytes: 64 << 20, Server: s.running[i], AckTimeout: s.ackTimeout, Logger: discardLogger(),
	})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = l.Close() }) // the connection may already be closed
	return l
}

// startExternalServers starts a cluster of plain NATS servers, and returns a function that connects to server i over
// TCP. The user "system" belongs to the system account. All servers fsync every write, except the one numbered unsynced.
func startExternalServers(t *testing.T, unsynced int) (connect func(i int, user string) *nats.Conn) {
	ports := clustertest.FreeAddresses(t, replicas)
	var urls []string
	for i, address := range ports {
		system, at := server.NewAccount("$SYS"), netip.MustParseAddrPort(address)
		ns, err := server.NewServer(&server.Options{
			ServerName: fmt.Sprint("s", i), Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, NoLog: true,
			JetStream: true, StoreDir: t.TempDir(), SyncAlways: i != unsynced,
			Cluster:  server.ClusterOpts{Name: "test", Host: at.Addr().String(), Port: int(at.Port())},
			Routes:   server.RoutesFromStr("nats://" + strings.Join(ports, ",nats://")),
			Accounts: []*server.Account{system}, SystemAccount: system.Name,
			Users: []*server.User{{Username: "log", Password: "secret"}, {Username: "system", Password: "secret", Account: system}},
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { ns.Shutdown(); ns.WaitForShutdown() })
		ns.Start()
		if !ns.ReadyForConnections(time.Minute) {
			t.Fatal("server did not start")
		}
		urls = append(urls, ns.ClientURL())
	}
	return func(i int, user string) *nats.Conn {
		nc, err := Connect(urls[i], nats.UserInfo(user, "secret"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
		return nc
	}
}

// At startup, NATS cannot create the stream until the servers have found each other. It reports that there are no
// suitable servers, and Open must retry.
//
// The test provokes the same error by filling the servers' storage quota with another stream.
func TestOpenWaitsForSpace(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	s := startServers(t)
	nc, system := s.connect(0)
	open := func(name string) error {
		l, err := Open(testContext(t), Options{Conn: nc, System: system, Name: name, MaxBytes: s.options[0].MaxBytes * 2 / 3, Logger: discardLogger()})
		if err != nil {
			return err
		}
		return l.Close()
	}
	if err := open("first"); err != nil {
		t.Fatal(err)
	}
	opened := make(chan error, 1)
	go func() { opened <- open("second") }()
	select {
	case err := <-opened:
		t.Fatalf("Open returned while there was no space: %v", err)
	case <-time.After(time.Second):
	}
	js, err := jetstream.New(nc)
	if err == nil {
		err = js.DeleteStream(testContext(t), streamName("first", 1))
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := <-opened; err != nil {
		t.Errorf("Open after space was freed: %v", err)
	}
}

// Each generation of the log has its own stream. Once generation 2 exists, an outdated node that opens generation 1
// must get an error instead of creating that stream again.
func TestEarlierGenerationIsNotRecreated(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	s := startServers(t)
	nc, system := s.connect(0)
	open := func(generation uint32) error {
		l, err := Open(testContext(t), Options{Conn: nc, System: system, Name: "test", Generation: generation, MaxBytes: s.options[0].MaxBytes * 2 / 3, Logger: discardLogger()})
		if err != nil {
			return err
		}
		return l.Close()
	}
	if err := open(2); err != nil {
		t.Fatal(err)
	}
	if err := open(1); !errors.Is(err, ErrSuperseded) {
		t.Errorf("open earlier generation: %v, want %v", err, ErrSuperseded)
	}
}

// forbiddenText is a log destination that fails the test if a line contains the text.
type forbiddenText struct {
	t    *testing.T
	text string
}

func (f forbiddenText) Write(line []byte) (int, error) {
	if strings.Contains(string(line), f.text) {
		f.t.Errorf("unexpected log line: %s", line)
	}
	return len(line), nil
}

// Open checks that every server fsyncs its writes, but it cannot check a server that is offline. That server must be
// checked when it comes back.
func TestReturningServerIsVerified(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	s := startServers(t)
	s.open(0)
	s.stop(2)
	nc, system := s.connect(0)
	l, err := Open(testContext(t), Options{
		Conn: nc, System: system, Name: "test", MaxBytes: 64 << 20, Server: s.running[0], AckTimeout: s.ackTimeout,
		Logger: slog.New(slog.NewTextHandler(forbiddenText{t, "cannot verify"}, nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if got := l.Durability(); got != Unverified {
		t.Errorf("with one server offline, Durability() = %v, want Unverified", got)
	}
	s.start(2)
	for ctx := testContext(t); l.Durability() != Synced; {
		if _, err := l.State(ctx); ctx.Err() != nil {
			t.Fatalf("timed out waiting for all servers to be verified: durability %v, error %v", l.Durability(), err)
		}
	}
}

// The servers have space for only one stream, so Open must delete the stream of an earlier log generation. If that
// stream holds records, Open deletes it only when ReplaceEarlier is set.
//
// In production, an old stream exists if a reseed was interrupted or a node without data recreated the stream.
func TestNewGenerationReplacesEarlierOne(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	s := startServers(t)
	nc, system := s.connect(0)
	open := func(ctx context.Context, generation uint32, begins bool) (*Log, error) {
		l, err := Open(ctx, Options{
			Conn: nc, System: system, Name: "test", Generation: generation, ReplaceEarlier: begins, MaxBytes: s.options[0].MaxBytes * 2 / 3, Logger: discardLogger(),
		})
		if err == nil {
			t.Cleanup(func() { _ = l.Close() }) // the connection may already be closed
		}
		return l, err
	}
	if _, err := open(testContext(t), 1, false); err != nil {
		t.Fatal(err)
	}
	second, err := open(testContext(t), 2, false)
	if err != nil {
		t.Fatalf("replace an empty generation: %v", err)
	}
	if _, err := second.AppendAtomic(testContext(t), 0, [][]byte{[]byte("record")}); err != nil {
		t.Fatal(err)
	}
	shortCtx, cancel := context.WithTimeout(testContext(t), 5*time.Second)
	defer cancel()
	if _, err := open(shortCtx, 3, false); err == nil || !strings.Contains(err.Error(), "to another cluster") {
		t.Errorf("replacing a non-empty generation without ReplaceEarlier returned %v, want a hint about another cluster", err)
	}
	if _, err := open(testContext(t), 3, true); err != nil {
		t.Errorf("replace a non-empty generation with ReplaceEarlier: %v", err)
	}
}

func TestLogConforms(t *testing.T) {
	t.Parallel()
	s := startServers(t)
	s.ackTimeout = 20 * time.Second // no append may time out, even on a loaded machine
	i := 0
	clustertest.Conform(t, func() cluster.Log {
		i++
		l := s.open(i % replicas)
		if l.Durability() != Synced {
			t.Errorf("durability is %v, want Synced", l.Durability())
		}
		return l
	})
}

func moveLeader(ctx context.Context, l *Log, from string) error {
	to, err := l.NextLeader(ctx, from, nil)
	if err != nil {
		return err
	}
	return l.MoveLeader(ctx, from, to)
}

// The new leader must accept an append as soon as MoveLeader returns.
func TestAppendSucceedsAfterMoveLeader(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	s := startServers(t)
	var logs []*Log
	for i := range replicas {
		logs = append(logs, s.open(i))
	}
	ctx := testContext(t)
	for n := uint64(0); n < 12; {
		for i, l := range logs {
			leader, err := l.Leader(ctx)
			if ctx.Err() != nil {
				t.Fatalf("timed out after %d moves: %v", n, err)
			}
			if err != nil || leader != s.options[i].Name || moveLeader(ctx, l, leader) != nil {
				continue // this server is not the leader, or no other server can take over yet
			}
			got := make(chan error, 1)
			l.Append(n, []byte("record"), func(_ uint64, err error) { got <- err })
			if err := <-got; err != nil {
				t.Fatalf("append record %d after moving the leader away from s%d: %v", n+1, i, err)
			}
			leader, _ = l.Leader(ctx)
			if to, err := l.NextLeader(ctx, leader, []string{s.options[0].Name, s.options[1].Name, s.options[2].Name}); err == nil {
				t.Fatalf("NextLeader chose %s, which it should avoid", to)
			}
			n++
		}
	}
}

// The stream's Raft leader steps down repeatedly while appends are in flight. Each record must be stored exactly once,
// at its expected sequence number.
func TestAppendsSurviveLeaderChanges(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	const records, window = 600, 8
	s := startServers(t)
	l := s.open(0)
	ended := make(chan struct{})
	var stepping sync.WaitGroup
	stepping.Go(func() {
		for {
			select {
			case <-ended:
				return
			case <-time.After(100 * time.Millisecond):
			}
			// The request has no effect while an election is in progress.
			if err := l.nc.PublishRequest("$JS.API.STREAM.LEADER.STEPDOWN."+l.name, l.nc.NewInbox(), nil); err != nil {
				t.Error(err)
			}
		}
	})
	slots := make(chan struct{}, window)
	errs := make(chan error, records)
	for n := range uint64(records) {
		slots <- struct{}{}
		l.Append(n, fmt.Appendf(nil, "record %d", n+1), func(seq uint64, err error) {
			if err == nil && seq != n+1 {
				err = errors.New("stored at the wrong sequence number")
			}
			if err != nil {
				err = fmt.Errorf("append of record %d returned sequence %d: %w", n+1, seq, err)
			}
			errs <- err
			<-slots
		})
	}
	for range records {
		if err := <-errs; err != nil {
			t.Error(err)
		}
	}
	close(ended)
	stepping.Wait()
	for n := range uint64(records) {
		m, err := l.stream.GetMsg(testContext(t), n+1)
		if err != nil || !slices.Equal(m.Data, fmt.Appendf(nil, "record %d", n+1)) {
			t.Fatalf("reading record %d returned %v, %v, want the appended data", n+1, m, err)
		}
	}
}

// outdatedLookup fails the first stream lookup with ErrStreamNotFound, as if the stream had not been created yet.
type outdatedLookup struct {
	jetstream.JetStream
	responded bool
}

func (js *outdatedLookup) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	if !js.responded {
		js.responded = true
		return nil, jetstream.ErrStreamNotFound
	}
	return js.JetStream.Stream(ctx, name)
}

// All nodes of a new cluster open the log at once, so the stream can appear just after a node has failed to find it. That
// node must not take it for an earlier generation and delete it.
func TestOpenKeepsStreamThatWasJustCreated(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	first := startServers(t).open(0)
	want := first.stream.CachedInfo().Cluster.RaftGroup
	for _, replace := range []bool{false, true} {
		late := &Log{o: first.o, name: first.name, subject: first.subject, tail: first.tail, js: &outdatedLookup{JetStream: first.js}}
		late.o.ReplaceEarlier = replace
		info, err := late.openStream(testContext(t))
		if err != nil {
			t.Fatal(err)
		}
		if got := info.Cluster.RaftGroup; got != want {
			t.Fatalf("with ReplaceEarlier %v, the stream was replaced: its Raft group is %s, want %s", replace, got, want)
		}
	}
}
