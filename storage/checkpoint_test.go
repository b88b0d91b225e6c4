package storage

import (
	"context"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
)

func TestCheckpointIsPointInTime(t *testing.T) {
	dir := t.TempDir()
	rng := rand.New(rand.NewPCG(1, 1))
	w := newWorkload(func(n int, _ string) int { return rng.IntN(n) })
	d := openForTest(t, small(Options{Dir: filepath.Join(dir, "data"), Sync: SyncNever}))
	then := newModel()
	run := func(models ...*model) {
		for range 100 {
			c := w.change(10)
			for _, m := range models {
				m.apply(c)
			}
			if _, err := commit(d, c); err != nil {
				t.Fatal(err)
			}
		}
	}
	run(then)
	if at, err := d.Checkpoint(filepath.Join(dir, "copy")); err != nil || at.Seq != 100 {
		t.Fatalf("Checkpoint returned position %d, error %v; want position 100", at.Seq, err)
	}
	run()
	w.model.check(t, d, metadataKeys)

	copied, boot := mustOpen(t, small(Options{Dir: filepath.Join(dir, "copy")}))
	then.check(t, copied, metadataKeys)
	if boot.Clean || copied.pos != 100 {
		t.Errorf("the copy opened with %+v at position %d, want an unclean start at position 100", boot, copied.pos)
	}
	if err := copied.Close(); err != nil {
		t.Error(err)
	}
}

func TestCheckpointTablesHoldsAPrefixWithoutAWAL(t *testing.T) {
	fs := vfs.NewMem()
	d := openForTest(t, replicated(small(Options{FS: fs})))
	apply := func(seq uint64) error {
		return d.Apply(at(seq), []*change.Change{changeOf(put(ref(1, change.Seq(seq)), make([]byte, 500)))})
	}
	err := apply(1)
	ctx, stop := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	writer.Go(func() {
		for seq := uint64(2); err == nil && ctx.Err() == nil; seq++ {
			err = apply(seq)
		}
	})
	copiedAt, copyErr := d.CheckpointTables(t.Context(), "copy")
	stop()
	writer.Wait()
	names, listErr := fs.List("copy")
	if err := errors.Join(err, copyErr, listErr); err != nil || len(fileNumbers(names, ".log")) > 0 {
		t.Fatalf("the copy has the files %q (error %v)", names, err)
	}
	copied := openForTest(t, replicated(small(Options{FS: fs, Dir: "copy"})))
	if n := len(seqs(t, copied, 1)); n == 0 || uint64(n) != copiedAt.Seq || copied.Applied() != copiedAt {
		t.Errorf("the copy has %d messages at position %+v, want position %+v", n, copied.Applied(), copiedAt)
	}

	if _, err := d.CheckpointTables(ctx, "canceled"); !errors.Is(err, context.Canceled) || d.Damage() != nil {
		t.Errorf("a canceled call returned %v, and the store's damage is %v", err, d.Damage())
	}
}

// A checkpoint taken while changes are being committed contains every change up to some point, with no gaps.
func TestCheckpointDuringCommitsHoldsAPrefix(t *testing.T) {
	fs := vfs.NewMem()
	d := openForTest(t, small(Options{FS: fs}))
	var a commitResults
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for i := change.Seq(1); ; i++ {
			select {
			case <-stop:
				return
			default:
				a.submit(d, changeOf(put(ref(1, i), make([]byte, 500))))
			}
		}
	}()
	for _, name := range []string{"a", "b", "c"} {
		mustCommitted := d.commits.Load()
		for d.commits.Load() < mustCommitted+20 {
			if d.Err() != nil {
				t.Fatal(d.Err())
			}
		}
		a.mu.Lock()
		committed := len(a.pos)
		a.mu.Unlock()
		at, err := d.Checkpoint(name)
		if err != nil {
			t.Fatal(err)
		}
		copied, _ := mustOpen(t, small(Options{FS: fs, Dir: name}))
		got := seqs(t, copied, 1)
		if len(got) < committed || len(got) != int(copied.pos) || at.Seq != uint64(copied.pos) {
			t.Errorf("checkpoint %s: log position %d, %d messages, commit position %d; want all equal and at least %d",
				name, at.Seq, len(got), copied.pos, committed)
		}
		if err := copied.Close(); err != nil {
			t.Error(err)
		}
	}
	close(stop)
	<-stopped
	a.all.Wait()
}

func TestCheckpointErrors(t *testing.T) {
	d := openForTest(t, Options{Memory: true})
	if _, err := d.Checkpoint("copy"); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("Checkpoint of an in-memory database returned %v, want ErrUnsupported", err)
	}
	d = openForTest(t, onMem())
	for i, want := range []bool{true, false} {
		if _, err := d.Checkpoint("copy"); (err == nil) != want {
			t.Errorf("checkpoint %d into the same directory returned %v, want only the first to succeed", i, err)
		}
	}
}
