package dedup_test

import (
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/dedup"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/storage"
)

// node is an engine that has a queue named "q". It is also the engine's Committer.
type node struct {
	t      testing.TB
	fs     *vfs.MemFS
	db     *storage.DB
	engine *core.Engine
	client *core.Client
	// verdict, if set, makes each commit wait for a value. An error fails the commit.
	verdict atomic.Pointer[chan error]
}

func (n *node) Submit(c *change.Change, done func(change.Pos, error)) {
	if verdict := n.verdict.Load(); verdict != nil {
		if err := <-*verdict; err != nil {
			done(0, err)
			return
		}
	}
	n.db.Submit(c, done)
}

func (n *node) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n *node) open() {
	quiet := slog.New(slog.DiscardHandler)
	db, boot, err := storage.Open(storage.Options{
		Dir: "data", FS: n.fs, Logger: quiet, Profile: storage.Profile{MemTableBytes: 1 << 20, CacheBytes: 4 << 20},
	})
	n.must(err)
	n.db = db
	n.verdict.Store(nil)
	n.engine, err = core.Open(core.Options{Store: db, Committer: n, Boot: boot, Logger: quiet})
	n.must(err)
	n.client = n.engine.Client(core.Principal{})
	_, _, err = n.client.Declare(n.t.Context(), "q", settings.QueueConfig{})
	n.must(err)
}

func (n *node) close() {
	_ = n.engine.Close() // returns the error of a commit that the test failed
	n.must(n.db.Close())
}

// crash restarts the node with only the data that has been synced.
func (n *node) crash() {
	synced := n.fs.CrashClone(vfs.CrashCloneCfg{})
	n.close()
	n.fs = synced
	n.open()
}

func onNode(t *testing.T, f func(t *testing.T, n *node)) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{t: t, fs: vfs.NewCrashableMem()}
		n.open()
		defer n.close()
		f(t, n)
	})
}

type result struct {
	duplicate bool
	err       error
}

// ID identifies a message among those of one user.
type ID struct {
	producer string
	seq      int64
}

// start commits a message, and returns a channel for the result.
func (n *node) start(queue, user string, id ID) chan result {
	tx, done := n.engine.Client(core.Principal{Name: user}).Begin(), make(chan result, 1)
	tx.Deduplicate(id.producer, id.seq)
	err := tx.Publish(queue, core.Message{})
	if err == nil {
		err = tx.CommitAsync(func(_ []core.Published, err error) { done <- result{tx.Duplicate(), err} })
	}
	if err != nil {
		done <- result{err: err}
	}
	return done
}

func (n *node) send(wantDuplicate bool, user string, id ID) {
	n.t.Helper()
	if got := <-n.start("q", user, id); got != (result{duplicate: wantDuplicate}) {
		n.t.Fatalf("sending %v as %s: got %+v, want duplicate = %v", id, user, got, wantDuplicate)
	}
}

func (n *node) wantStored(messages int64, records int) {
	n.t.Helper()
	found := 0
	n.must(n.client.Records(n.t.Context(), dedup.RecordPrefix, "", func(string, []byte) bool {
		found++
		return true
	}))
	stats, err := n.client.Stats(n.t.Context(), "q")
	if err != nil || stats.Messages != messages || found != records {
		n.t.Fatalf("found %d messages (error %v) and %d records; want %d messages and %d records",
			stats.Messages, err, found, messages, records)
	}
}

func TestReplayIsStoredOnce(t *testing.T) {
	onNode(t, func(t *testing.T, n *node) {
		for _, replay := range []bool{false, true, true} {
			n.send(replay, "ann", ID{"p", 1})
			n.send(true, "ann", ID{"p", 1})
			n.send(replay, "bob", ID{"p", 1})
			n.send(replay, "ann", ID{"p", 2})
			n.send(replay, "ann", ID{"other", 1})
			n.send(replay, "ann", ID{"p", 3})
			n.wantStored(5, 3)
			n.crash()
		}
		n.send(false, "ann", ID{"p", 4})
	})
}

func TestRefusedSendIsNotRemembered(t *testing.T) {
	onNode(t, func(t *testing.T, n *node) {
		refuse := func(id ID) {
			if got := <-n.start("missing", "ann", id); !errors.Is(got.err, core.ErrNoQueue) {
				t.Fatalf("got %+v, want ErrNoQueue", got)
			}
		}
		refuse(ID{"unlucky", 1})
		n.send(false, "ann", ID{"p", 1})
		refuse(ID{"p", 2})
		refuse(ID{"p", 3})
		n.send(false, "ann", ID{"p", 4})
		n.send(false, "ann", ID{"p", 2})
		n.wantStored(3, 1)
		n.crash()
		n.send(false, "ann", ID{"p", 3})
		n.send(true, "ann", ID{"p", 4})
	})
}

func TestDuplicateSharesOutcomeOfOriginal(t *testing.T) {
	for _, failure := range []error{nil, errors.New("disk failed")} {
		onNode(t, func(t *testing.T, n *node) {
			verdict := make(chan error, 1)
			n.verdict.Store(&verdict)
			original := n.start("q", "ann", ID{"p", 1})
			time.Sleep(time.Second) // the replay joins a later commit
			replay := n.start("q", "ann", ID{"p", 1})
			time.Sleep(time.Second)
			if len(original)+len(replay) > 0 {
				t.Error("a send was acknowledged before its commit")
			}
			verdict <- failure
			close(verdict)
			for _, got := range []result{<-original, <-replay, <-n.start("q", "ann", ID{"p", 1})} {
				if (got.err == nil) != (failure == nil) {
					t.Errorf("got %+v after a commit that returned %v", got, failure)
				}
			}
			n.crash()
			n.send(failure == nil, "ann", ID{"p", 1})
			n.wantStored(1, 1)
		})
	}
}

func TestRacingPipelinesStoreEachMessageOnce(t *testing.T) {
	onNode(t, func(t *testing.T, n *node) {
		const sends = 300
		for _, wantFresh := range []int64{2 * sends, 0} {
			var fresh atomic.Int64
			var wg sync.WaitGroup
			for range 4 {
				wg.Go(func() {
					var pending []chan result
					for seq := range int64(sends) {
						pending = append(pending, n.start("q", "ann", ID{"a", seq}), n.start("q", "ann", ID{"b", seq}))
					}
					for _, done := range pending {
						if got := <-done; got.err != nil {
							t.Error(got.err)
						} else if !got.duplicate {
							fresh.Add(1)
						}
					}
				})
			}
			wg.Wait()
			if fresh.Load() != wantFresh {
				t.Errorf("%d transactions were new, want %d", fresh.Load(), wantFresh)
			}
			n.crash()
			n.wantStored(2*sends, 2)
		}
	})
}

func TestIdleProducersExpire(t *testing.T) {
	onNode(t, func(_ *testing.T, n *node) {
		n.send(false, "bob", ID{"idle", 1})
		n.send(false, "ann", ID{"p", 1})
		n.close()
		time.Sleep(48 * time.Hour)
		n.open()
		n.send(false, "cy", ID{"p", 1})
		n.send(true, "ann", ID{"p", 1}) // the outage did not erase the history
		time.Sleep(time.Hour)
		n.send(false, "cy", ID{"p", 2})
		n.wantStored(4, 2)
		n.crash()
		n.send(true, "ann", ID{"p", 1})
		n.send(false, "bob", ID{"idle", 1})
	})
}

// BenchmarkCommit measures pipelined sends with and without deduplication.
func BenchmarkCommit(b *testing.B) {
	for name, deduplicate := range map[string]bool{"plain": false, "dedup": true} {
		b.Run(name, func(b *testing.B) {
			n := &node{t: b, fs: vfs.NewMem()}
			n.open()
			defer n.close()
			m, inFlight := core.Message{Body: make([]byte, 128)}, make(chan struct{}, 32)
			done := func([]core.Published, error) { <-inFlight }
			var seq int64
			b.ReportAllocs()
			for b.Loop() {
				inFlight <- struct{}{}
				tx := n.client.Begin()
				seq++
				if deduplicate {
					tx.Deduplicate("ID:host-40001-1700000000000-1:1:1:1", seq)
				}
				if err := errors.Join(tx.Publish("q", m), tx.CommitAsync(done)); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
