package replica

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/cluster/internal/recovery"
	"github.com/leasemq/broker/core/change"
)

// historyOf builds a store's history from a string with one character per step:
//   - An uppercase letter is an epoch record (a new primary).
//   - A lowercase letter is a batch of changes.
//   - "." is a heartbeat.
//   - "/" is a reseed (a new log generation).
//   - "|" erases the transitions so far, as a store does with its oldest ones.
func historyOf(steps string) (h change.History) {
	for _, step := range steps {
		at := h.At
		at.Generation, at.Seq, at.Hash = max(at.Generation, 1), at.Seq+1, cluster.HashOf(append(at.Hash[:], byte(step)))
		switch {
		case step == '|':
			at, h.Transitions = h.At, nil
		case step == '.':
			at.Hash = h.At.Hash
		case step == '/':
			at.Generation, at.Seq = at.Generation+1, 0
		case step <= 'Z':
			at.Epoch++
		}
		if at.Epoch != h.At.Epoch || at.Generation != h.At.Generation {
			h.Transitions = append(h.Transitions, change.Transition{From: h.At, To: at})
		}
		h.At = at
	}
	return h
}

func TestStoreIsDeletedOnlyIfItIsAPrefix(t *testing.T) {
	for _, c := range []struct{ name, local, source, want string }{
		{"empty store", "", "Aab|", "delete"},
		{"behind in the same epoch", "Aa", "Aabc", "delete"},
		{"behind by several epochs", "Aa", "AabBcCd", "delete"},
		{"ahead only by heartbeats", "Aa....", "AaBb", "delete"},
		{"behind by two generations", "Aa", "Aab/Bc/Cd", "delete"},
		{"interrupted reseed", "Aa/", "AaBb", "delete"},
		{"history cut at the end of an epoch", "Aa|", "Aa|Bb", "delete"},
		{"an older state took over", "Aabc", "AaBxyzxyz", "diverged"},
		{"an older state took over, with the history cut", "Aabc|", "Aa|Bxyzxyz", "diverged"},
		{"repeated epoch number", "AaBb", "AaXxyzYz", "diverged"},
		{"higher epoch than the cluster", "AaBbCc", "AaXxyzxyz|", "diverged"},
		{"unrelated cluster", "Aa", "Xxyz", "diverged"},
		{"interrupted reseed with extra writes", "Aab/", "AaBx", "diverged"},
		{"rival reseeds", "Aab/Bc", "Aa/Bcde", "diverged"},
		{"overridden by a reseed", "AaBb", "Aab/Xx", "quarantine"},
		{"source has no history", "Aa", "AabBc|", "quarantine"},
		{"store has no history", "Aa|", "AabBc", "quarantine"},
		{"standby is behind", "Aabc", "Aa", "retry"},
		{"standby has forked", "Aabc", "AaBx", "diverged"},
	} {
		source := recovery.Peer{Node: "b", Role: recovery.Primary}
		if strings.HasPrefix(c.name, "standby") {
			source.Role = recovery.Standby
		}
		step := recovery.Install(historyOf(c.local), historyOf(c.source), source)
		got := map[recovery.Action]string{recovery.Delete: "delete", recovery.Quarantine: "quarantine", recovery.Wait: "retry", recovery.Halt: "diverged"}[step.Action]
		if got != c.want || errors.Is(step.Reason, cluster.ErrDiverged) != (got == "diverged") {
			t.Errorf("%s: decision = %s (%v), want %s", c.name, got, step.Reason, c.want)
		}
	}
}

// historyStore is a fake Store that reports a fixed history and no damage.
type historyStore struct {
	Store
	steps string // the history, in the notation of historyOf
}

func (s historyStore) History() (change.History, error) { return historyOf(s.steps), nil }
func (s historyStore) Applied() change.LogPosition      { return historyOf(s.steps).At }
func (historyStore) Damage() error                      { return nil }

// markerStorage is a Storage that considers a snapshot damaged if it contains a file named "damaged".
type markerStorage struct {
	Storage
	store historyStore
}

func (s markerStorage) Current() Store { return s.store }
func (markerStorage) Close() error     { return nil }

func (markerStorage) Verify(_ context.Context, dir string) error {
	if _, err := os.Stat(filepath.Join(dir, "damaged")); err == nil {
		return change.ErrCorrupt
	}
	return nil
}

// replicaWithPrimaries creates a replica and one peer for each name. It returns the replica and the peers' statuses.
// Each peer claims to be the primary, and serves a snapshot with a single file named after that peer.
//
// The replica's store has localHistory, and each peer's store has peerHistory. See historyOf for the notation.
func replicaWithPrimaries(t *testing.T, localHistory, peerHistory string, names ...string) (r *Replica, all []recovery.Peer) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	natsServer, err := server.NewServer(&server.Options{DontListen: true, NoSigs: true})
	must(err)
	natsServer.Start()
	t.Cleanup(natsServer.Shutdown)
	conn, err := nats.Connect("", nats.InProcessServer(natsServer), nats.Timeout(time.Minute))
	must(err)
	t.Cleanup(conn.Close)
	conns := map[string]*nats.Conn{}
	for _, name := range names {
		conns[name] = conn
	}
	client, err := peers.New(conn, peers.ClientOptions{Cluster: "c", Wait: time.Minute, Conns: func() map[string]*nats.Conn { return conns }})
	must(err)
	status := peers.Status{Role: peers.RolePrimary}
	status.SetApplied(historyOf(peerHistory).At)
	for _, name := range names {
		peer, err := peers.Serve(conn, peers.Options{
			Cluster: "c", Node: name, Dir: t.TempDir(), History: historyStore{steps: peerHistory}.History,
			Status: func() peers.Status { return status },
			Checkpoint: func(dir string) (change.LogPosition, error) {
				return status.Position(), os.CopyFS(dir, fstest.MapFS{name: {}})
			},
		})
		must(err)
		t.Cleanup(func() { must(peer.Close()) })
		s, err := client.Status(t.Context(), name)
		must(err)
		all = append(all, recoveryPeer(s))
	}
	r = &Replica{opts: &Options{Dir: t.TempDir(), Storage: markerStorage{store: historyStore{steps: localHistory}}}, logger: slog.New(slog.DiscardHandler)}
	r.peers.Store(client)
	return r, all
}

func TestDamagedSnapshotIsRejectedAndNextPeerIsTried(t *testing.T) {
	r, sources := replicaWithPrimaries(t, "Aa", "Aabc", "damaged", "intact")
	if _, err := r.fetchFromAny(t.Context(), sources[:1]); !errors.Is(err, change.ErrCorrupt) {
		t.Errorf("fetching only a damaged snapshot returned %v, want ErrCorrupt", err)
	}
	if left, err := os.ReadDir(r.opts.Dir); err != nil || len(left) > 0 {
		t.Errorf("the rejected snapshot left %v behind (error %v)", left, err)
	}
	if s, err := r.fetchFromAny(t.Context(), sources); err != nil || s.source != "intact" || s.step.Action != recovery.Delete {
		t.Errorf("fetchFromAny = %+v, %v; want the intact snapshot", s, err)
	}
}

func TestForkedStoreDoesNotFollowThePrimary(t *testing.T) {
	for local, want := range map[string]error{"": nil, "Aa": nil, "AaXxyz": nil, "AaXxYy": nil, "AaBbCc": cluster.ErrDiverged} {
		r, _ := replicaWithPrimaries(t, local, "AaXx", "b")
		if err := r.checkFork(t.Context(), "b"); !errors.Is(err, want) {
			t.Errorf("checkFork with history %q = %v, want %v", local, err, want)
		}
	}
}

func TestRepeatedDamageStopsRestores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &Replica{opts: &Options{Dir: t.TempDir(), Storage: markerStorage{}}, logger: slog.New(slog.DiscardHandler)}
		for range maxRepairs {
			r.markDamaged(change.ErrCorrupt)
			store := storePath(r.opts.Dir)
			if err := errors.Join(os.MkdirAll(store, 0o700), os.Mkdir(store+stagingSuffix, 0o700), r.installSnapshot(snapshot{step: recovery.Step{Action: recovery.Quarantine}})); err != nil {
				t.Fatal(err)
			}
			// Advance the clock, so that the next quarantined store gets a different timestamp in its name.
			time.Sleep(time.Second)
		}
		r.markDamaged(change.ErrCorrupt)
		go func() { _ = r.restoreSnapshot(t.Context()) }()
		synctest.Wait()
		if got := r.activity.Load().(string); !strings.Contains(got, "replace the disk") {
			t.Errorf("status = %q, want advice to replace the disk", got)
		}
	})
}

func TestStoreThatHasChangedIsNotReplaced(t *testing.T) {
	r, sources := replicaWithPrimaries(t, "Aa", "Aabc", "b")
	s, err := r.fetchFromAny(t.Context(), sources)
	if err != nil {
		t.Fatal(err)
	}
	r.opts.Storage = markerStorage{store: historyStore{steps: "AaXx"}}
	if err := r.installSnapshot(s); !errors.Is(err, ErrState) {
		t.Errorf("installSnapshot = %v, want ErrState", err)
	}
}

// The fake store panics if the reseed writes to it.
func TestReseedFailsIfAPositionHasChanged(t *testing.T) {
	r := &Replica{opts: &Options{Storage: markerStorage{store: historyStore{steps: "Aa"}}}, log: &logClient{}}
	r.log.current.Store(&openedLog{staleLog{}}) // ends at record 3
	for name, step := range map[string]recovery.Step{
		"store": {Generation: 2, Store: historyOf("A").At},
		"log":   {Generation: 2, Store: historyOf("Aa").At, LogEnd: 1, SealEnd: 9},
	} {
		if err := r.beginReseed(t.Context(), step, "a"); !errors.Is(err, ErrState) {
			t.Errorf("after the %s has changed, beginReseed = %v, want ErrState", name, err)
		}
	}
}
