package storage

import (
	"fmt"
	"io"
	"log/slog"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core/change"
)

// quiet returns a logger that discards its output.
func quiet() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

// tb is the subset of testing.TB that rapid.T also implements.
type tb interface {
	Helper()
	Errorf(format string, args ...any)
	Fatal(args ...any)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// mustOpen opens a database. The caller must close it.
func mustOpen(t tb, o Options) (*DB, change.Boot) {
	t.Helper()
	if o.Logger == nil {
		o.Logger = quiet()
	}
	if o.Dir == "" {
		o.Dir = "data"
	}
	d, boot, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	return d, boot
}

// openForTest opens a database that is closed when the test ends.
func openForTest(t testing.TB, o Options) *DB {
	t.Helper()
	d, _ := mustOpen(t, o)
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	return d
}

// onMem returns options for a database with a WAL on an in-memory file system.
func onMem() Options { return Options{FS: vfs.NewMem()} }

// small shrinks the memtables so that flushes and compactions happen.
func small(o Options) Options {
	o.Profile = Profile{MemTableBytes: 64 << 10, CacheBytes: 1 << 20}
	return o
}

func ref(q change.QID, seq change.Seq) change.Ref { return change.Ref{QID: q, Seq: seq} }

func body(seq change.Seq) []byte { return fmt.Appendf(nil, "body of %d", seq) }

func put(r change.Ref, record []byte) change.Edit {
	return change.Edit{Kind: change.EditPutMessage, Ref: r, Value: record}
}

func drop(r change.Ref) change.Edit { return change.Edit{Kind: change.EditDropMessage, Ref: r} }

func changeOf(edits ...change.Edit) *change.Change { return &change.Change{Time: 1, Edits: edits} }

// commit submits c and waits for the result.
func commit(d *DB, c *change.Change) (change.Pos, error) {
	type result struct {
		pos change.Pos
		err error
	}
	got := make(chan result, 1)
	d.Submit(c, func(pos change.Pos, err error) { got <- result{pos, err} })
	a := <-got
	return a.pos, a.err
}

func mustCommit(t tb, d *DB, edits ...change.Edit) change.Pos {
	t.Helper()
	pos, err := commit(d, changeOf(edits...))
	if err != nil {
		t.Fatal(err)
	}
	return pos
}

// seqs returns the sequence numbers of the messages in queue q that have no priority, message group or delay.
func seqs(t tb, d *DB, q change.QID) []change.Seq {
	t.Helper()
	var out []change.Seq
	err := d.Messages(q, change.Place{}, 0, change.MaxSeq, func(s change.Seq, _ []byte) bool {
		out = append(out, s)
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// commitResults collects the results of Submit callbacks.
type commitResults struct {
	mu   sync.Mutex
	pos  []change.Pos
	errs []error
	all  sync.WaitGroup
}

// submit submits c and records its result asynchronously.
func (a *commitResults) submit(d *DB, c *change.Change) {
	a.all.Add(1)
	d.Submit(c, func(pos change.Pos, err error) {
		a.mu.Lock()
		a.pos, a.errs = append(a.pos, pos), append(a.errs, err)
		a.mu.Unlock()
		a.all.Done()
	})
}

// faulty returns a file system that injects errors into fs. Unlike errorfs.Wrap, it also covers old WAL files that
// Pebble reopens with ReuseForWrite.
func faulty(fs vfs.FS, inject errorfs.Injector) vfs.FS {
	return &faultyFS{FS: errorfs.Wrap(fs, inject), inject: inject}
}

type faultyFS struct {
	*errorfs.FS
	inject errorfs.Injector
}

func (f *faultyFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.ReuseForWrite(oldname, newname, category)
	if err != nil {
		return nil, err
	}
	return errorfs.WrapFile(file, errorfs.InjectorFunc(func(op errorfs.Op) error {
		op.Path = newname
		return f.inject.MaybeError(op)
	})), nil
}
