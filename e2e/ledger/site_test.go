package ledger

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/offline"
)

// lease is longer than the default, because a heartbeat takes real CPU time.
const lease = 30 * time.Second

// site is a standalone node, or two brokers and the clock of a witness.
type site struct {
	credentials
	t        *testing.T
	config   configs.Config
	cli      *cliProxy
	logger   *slog.Logger
	machines []*machine
	skews    [3]atomic.Int64     // the error of each wall clock, in milliseconds
	log      *clustertest.Server // nil for a standalone node
}

type machine struct {
	name, dir string
	node      *broker.Node
	listeners map[string]*frontendtest.PipeListener // by port
	log       *clustertest.Conn
	member    atomic.Pointer[cluster.Member]
}

// newSite starts a standalone node. Run the test with -artifacts to keep the log.
func newSite(t *testing.T, config configs.Config, logins credentials, cli *cliProxy) *site {
	out, err := os.Create(filepath.Join(t.ArtifactDir(), "broker.log"))
	check(t, err)
	s := &site{
		credentials: logins, t: t, config: config, cli: cli, logger: slog.New(slog.NewTextHandler(out, nil)),
		machines: []*machine{{name: "standalone", dir: t.TempDir()}},
	}
	s.start()
	t.Cleanup(func() {
		s.stop()
		time.Sleep(time.Hour) // lets pending timeouts end
		check(t, out.Close())
	})
	return s
}

func (s *site) start() {
	for _, m := range s.machines {
		s.startNode(m)
	}
	s.primary()
}

func (s *site) stop() {
	for _, m := range s.machines {
		check(s.t, m.node.Close())
	}
}

func (s *site) startNode(m *machine) {
	m.listeners = map[string]*frontendtest.PipeListener{}
	simulation := node.Simulation{Wall: s.wall, Listen: func(address string) net.Listener {
		_, port, _ := net.SplitHostPort(address)
		m.listeners[port] = frontendtest.NewPipeListener()
		return m.listeners[port]
	}}
	if s.log != nil {
		m.log = s.log.Connect(new(clustertest.Gate), clustertest.Faults{})
		simulation.Replicate = func(ctx context.Context, host replica.Host, storage replica.Storage) error {
			defer s.log.Disconnect(m.log)
			return s.replicate(ctx, m, host, storage)
		}
	}
	s.config.Storage.Dir = m.dir
	started, err := broker.Run(context.Background(), broker.FromConfig(s.config), broker.WithLogger(s.logger.With("node", m.name)), simulation.Apply)
	check(s.t, err)
	m.node = started
}

// replicate runs the replication protocol on the in-memory log.
func (s *site) replicate(ctx context.Context, m *machine, host replica.Host, storage replica.Storage) error {
	dir, _ := replica.Paths(m.dir)
	if err := storage.OpenReplicated(dir); err != nil {
		return err
	}
	store := storage.Current()
	if store.Applied().Generation == 0 {
		if _, err := cluster.Reseed(store, m.log.Generation()); err != nil {
			return err
		}
	}
	member, err := cluster.New(cluster.Options{
		Node: m.name, Rank: slices.Index(s.machines, m), Log: m.log, Store: store, Lease: lease, Logger: s.logger.With("node", m.name),
		Broadcast: func(r cluster.Report) {
			for _, other := range s.machines {
				if peer := other.member.Load(); other != m && peer != nil {
					peer.HandleReport(r)
				}
			}
		},
		Lead: func(ctx context.Context, l *cluster.Lease) error {
			term, err := host.OpenTerm(ctx, core.Options{Committer: l, Boot: l.Boot(), LeaseValid: l.Held, ConfirmLease: l.Confirm, Wall: s.wall})
			if err == nil {
				err = term.Stop(errors.Join(term.Start(nil), term.Wait(ctx)), l.Valid())
			}
			if errors.Is(err, core.ErrNotPrimary) || errors.Is(err, context.Canceled) {
				return nil
			}
			return err
		},
	})
	if err != nil {
		return err
	}
	m.member.Store(member)
	return member.Run(ctx)
}

// wall implements clock.Wall. A standalone node has the same skew in all places.
func (s *site) wall(int64) (int64, bool) {
	now := time.Now().UnixMilli()
	return clock.Agree([]int64{now + s.skews[0].Load(), now + s.skews[1].Load(), now + s.skews[2].Load()}, len(s.skews))
}

func (s *site) setClocks(skew time.Duration) {
	synctest.Wait()
	for i := range s.skews {
		s.skews[i].Store(skew.Milliseconds())
	}
}

func (s *site) resetClock() {
	s.admin("POST", "/api/v1/clock/reset", "")
	time.Sleep(lease)
	s.primary()
}

// primary waits until a node serves clients.
func (s *site) primary() *machine {
	for began := time.Now(); time.Since(began) < 10*lease; time.Sleep(time.Second) {
		for _, m := range s.machines {
			if m.node.Client() != nil {
				return m
			}
		}
	}
	s.t.Fatal("no node serves clients")
	return nil
}

// interrupt restarts the node that serves clients. In a cluster, the other broker becomes the primary.
func (s *site) interrupt(crash bool) {
	m := s.primary()
	if crash && s.log != nil {
		m.log.Partition(day)
	} else if crash {
		defer os.RemoveAll(m.dir)
		m.dir = s.copyData(m.dir)
	}
	check(s.t, m.node.Close())
	if s.log != nil {
		s.primary()
	}
	s.startNode(m)
	time.Sleep(time.Second)
}

// copyData returns a copy of a data directory, as a killed process would leave it.
func (s *site) copyData(dir string) string {
	synctest.Wait()
	to := s.t.TempDir()
	_, err := vfs.Clone(vfs.Default, vfs.Default, dir, to, vfs.CloneSkip(func(path string) bool { return strings.Contains(path, "RESERVE") }))
	check(s.t, err)
	return to
}

func (s *site) backUp() []byte { return s.admin("POST", "/api/v1/backups/download", "") }

func (s *site) restoreAsCluster(backup []byte) {
	s.stop()
	r := offline.Restore{Dir: s.t.TempDir(), Node: "a", Logger: s.logger}
	check(s.t, r.FromArchive(s.t.Context(), bytes.NewReader(backup)))
	s.machines = []*machine{{name: "a", dir: r.Dir}, {name: "b", dir: s.copyData(r.Dir)}}
	s.log = clustertest.NewServer(rand.New(rand.NewPCG(1, 1)), lease)
	s.log.Instant = true
	s.start()
}

// dial connects to the primary. It uses TLS if the plain port is closed.
func (s *site) dial(plainPort, tlsPort string) net.Conn {
	listeners := s.primary().listeners
	if ln := listeners[plainPort]; ln != nil {
		return withBuffer(ln.Dial(s.t))
	}
	return tls.Client(withBuffer(listeners[tlsPort].Dial(s.t)), s.tls)
}

// withBuffer gives a pipe a receive buffer, so that both ends can write at the same time.
func withBuffer(server net.Conn) net.Conn {
	near, far := net.Pipe()
	chunks := make(chan []byte, 256)
	go func() {
		defer server.Close()
		_, _ = io.CopyBuffer(server, far, make([]byte, 4096))
		_, _ = io.Copy(io.Discard, far) // the client notices a closed connection when it reads
	}()
	go func() {
		defer close(chunks)
		for b := make([]byte, 4096); ; {
			n, err := server.Read(b)
			if err != nil {
				return
			}
			chunks <- bytes.Clone(b[:n])
		}
	}()
	go func() {
		defer far.Close()
		for b := range chunks {
			_, _ = far.Write(b) // the client may have left
		}
	}()
	return near
}
