package core_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

// faultsVariable names an environment variable. It is set only in the subprocess in which the test injects faults.
const faultsVariable = "CORE_TEST_FAULTS"

// hangTimeout is how long an operation may take before it counts as hung.
const hangTimeout = 30 * time.Second

// faultCase selects a kind of file operation that should fail. The test runs each case several times, and injects the
// fault later in each run. Once one operation of that kind has failed, all later ones in the same run fail too.
type faultCase struct {
	name     string
	match    func(op errorfs.Op) bool
	step     int // each run injects its first failure this many operations later than the previous run
	minStops int // minimum number of runs that must stop the engine
}

func faultCases() []faultCase {
	is := func(suffix string, kinds ...errorfs.OpKind) func(errorfs.Op) bool {
		return func(op errorfs.Op) bool {
			for _, k := range kinds {
				if op.Kind == k && strings.Contains(op.Path, suffix) {
					return true
				}
			}
			return false
		}
	}
	return []faultCase{
		{"fsync of the log", is(".log", errorfs.OpFileSyncData, errorfs.OpFileSync), 5, 8},
		{"write to the log", is(".log", errorfs.OpFileWrite), 7, 8},
		{"a new log", is(".log", errorfs.OpCreate, errorfs.OpReuseForWrite, errorfs.OpRename), 1, 2},
		{"write to a table", is(".sst", errorfs.OpFileWrite, errorfs.OpCreate), 2, 2},
		{"fsync of the manifest", is("MANIFEST", errorfs.OpFileSync, errorfs.OpFileSyncData), 1, 1},
	}
}

// TestFailedStorageStopsTheEngine injects write and fsync errors while the engine is busy. Such errors leave storage
// goroutines blocked forever, so the test runs in a subprocess.
func TestFailedStorageStopsTheEngine(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	if os.Getenv(faultsVariable) == "" {
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=5m")
		cmd.Env = append(os.Environ(), faultsVariable+"=1")
		if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "all faults done") {
			t.Errorf("fault-injection subprocess failed: %v\n%s", err, out)
		}
		return
	}
	for _, f := range faultCases() {
		stopped := 0
		if (raceEnabled || testing.Short()) && f.step > 1 {
			f.step, f.minStops = 3*f.step, max(f.minStops/3, 1) // fewer runs, to save time
		}
		for n := 1; failsAt(t, f, n); n += f.step {
			stopped++
		}
		t.Logf("%s: stopped %d nodes", f.name, stopped)
		if stopped < f.minStops {
			t.Errorf("%s: the injected fault stopped the engine in only %d runs, which is too few for a meaningful test", f.name, stopped)
		}
	}
	if t.Failed() {
		os.Exit(1)
	}
	fmt.Println("all faults done")
	os.Exit(0)
}

// injector fails file operations while enabled.
type injector struct {
	faultCase
	n int

	mu   sync.Mutex
	on   bool
	seen int
}

func (i *injector) String() string { return i.name }

func (i *injector) MaybeError(op errorfs.Op) error {
	if !i.match(op) {
		return nil
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	if !i.on {
		return nil
	}
	i.seen++
	if i.seen >= i.n {
		return errors.New("injected")
	}
	return nil
}

// failing reports whether a fault has been injected.
func (i *injector) failing() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.seen >= i.n
}

func (i *injector) set(on bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.on = on
}

// faulty extends errorfs.FS so that errors are also injected into recycled write-ahead log files. Pebble opens those
// files with ReuseForWrite, and errorfs.FS does not inject errors into files opened that way.
type faulty struct {
	*errorfs.FS
	inject errorfs.Injector
}

func (f *faulty) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.ReuseForWrite(oldname, newname, category)
	if err != nil {
		return nil, err
	}
	return errorfs.WrapFile(file, errorfs.InjectorFunc(func(op errorfs.Op) error {
		op.Path = newname
		return f.inject.MaybeError(op)
	})), nil
}

// load runs producers and consumers and records their results.
type load struct {
	client *core.Client
	failed <-chan struct{}

	mu         sync.Mutex
	sent       map[string]bool // whether each send was acknowledged, by message body
	deleted    map[string]bool // whether each delete was acknowledged, by message body
	accepted   int             // asynchronous sends accepted
	called     int             // asynchronous send callbacks invoked
	unexpected error           // first unexpected error
	lease      core.Settlement // a delete that failed
	queue      string          // queue of the failed delete
	dedup      core.Message    // a FIFO send that failed
}

// failsAt runs a node and injects an error at the nth file operation that f matches. It reports whether the engine
// stopped.
func failsAt(t *testing.T, f faultCase, n int) bool {
	fs := vfs.NewCrashableMem()
	inject := &injector{faultCase: f, n: n}
	quiet := slog.New(slog.NewTextHandler(io.Discard, nil))
	small := storage.Profile{MemTableBytes: 64 << 10, CacheBytes: 1 << 20}
	db, boot, err := storage.Open(storage.Options{Dir: "data", FS: &faulty{errorfs.Wrap(fs, inject), inject}, Logger: quiet, Profile: small})
	if err != nil {
		t.Fatal(err)
	}
	e, err := core.Open(core.Options{Store: db, Committer: db, Boot: boot, Logger: quiet})
	if err != nil {
		t.Fatal(err)
	}
	l := &load{client: e.Client(core.Principal{}), failed: e.Failed(), sent: map[string]bool{}, deleted: map[string]bool{}}
	fifo := settings.DefaultQueueConfig(settings.KindFIFO)
	for name, cfg := range map[string]settings.QueueConfig{
		"std": settings.DefaultQueueConfig(settings.KindStandard), "fifo": fifo, "idle": settings.DefaultQueueConfig(settings.KindStandard),
	} {
		if _, _, err := l.client.Declare(context.Background(), name, cfg); err != nil {
			t.Fatal(err)
		}
	}
	inject.set(true)
	within(t, "the load", l.run)
	stopped := false
	select {
	case <-e.Failed():
		stopped = true
	default:
	}
	if l.unexpected != nil {
		t.Errorf("%s, fault at file operation %d: unexpected client error: %v", f.name, n, l.unexpected)
	}
	if stopped {
		within(t, "a later operation", func() { l.checkStopped(t, n, e) })
	}
	crashed := fs.CrashClone(vfs.CrashCloneCfg{})
	within(t, "close", func() {
		err := errors.Join(e.Close(), db.Close())
		if stopped && !errors.Is(err, core.ErrStopped) || err != nil && !inject.failing() {
			t.Errorf("%s, fault at file operation %d: close: %v", f.name, n, err)
		}
	})
	checkNoLeaks(t)
	if l.called != l.accepted {
		t.Errorf("%s, fault at file operation %d: %d asynchronous sends were accepted, %d completed; want all to complete",
			f.name, n, l.accepted, l.called)
	}
	l.checkRecovery(t, n, crashed, quiet)
	return stopped
}

// within runs f with a timeout. On timeout, it prints all goroutine stacks and exits the process.
func within(t *testing.T, what string, f func()) {
	t.Helper()
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	select {
	case <-done:
	case <-time.After(hangTimeout):
		stacks := make([]byte, 1<<20)
		fmt.Printf("%s timed out\n%s\n", what, stacks[:runtime.Stack(stacks, true)])
		os.Exit(1)
	}
}

// checkNoLeaks checks that all engine goroutines have exited.
func checkNoLeaks(t *testing.T) {
	t.Helper()
	var left string
	for deadline := time.Now().Add(hangTimeout); time.Now().Before(deadline); runtime.Gosched() {
		stacks := make([]byte, 1<<20)
		left = ""
		for g := range strings.SplitSeq(string(stacks[:runtime.Stack(stacks, true)]), "\n\n") {
			if strings.Contains(g, "github.com/leasemq/broker/core.") {
				left = g
			}
		}
		if left == "" {
			return
		}
	}
	t.Errorf("leaked goroutine:\n%s", left)
}

// run sends and receives messages until the node fails, or for a fixed number of rounds. There are enough rounds to
// make storage perform every kind of file operation that the test injects errors into.
func (l *load) run() {
	const rounds = 100
	var work sync.WaitGroup
	for p := range 3 {
		work.Go(func() {
			for i := range rounds {
				if !l.send(fmt.Sprintf("%d.%d", p, i), i%3 == 0) {
					return
				}
			}
		})
	}
	work.Go(func() {
		for i := range rounds {
			if !l.sendAsync(fmt.Sprintf("async.%d", i)) {
				return
			}
		}
	})
	ended := make(chan struct{})
	var consumers sync.WaitGroup
	for _, queue := range []string{"std", "fifo"} {
		consumers.Go(func() {
			for l.consume(queue, ended) {
			}
		})
	}
	ctx, cancel := context.WithCancel(context.Background())
	consumers.Go(func() {
		_, err := l.client.Receive(ctx, "idle", core.ReceiveOptions{Max: 1, Wait: 12 * time.Hour}, nil)
		if !errors.Is(err, core.ErrStopped) && !errors.Is(err, context.Canceled) {
			l.recordError(fmt.Errorf("a waiting receive returned %w, want ErrStopped or context.Canceled", err))
		}
	})
	work.Wait()
	close(ended)
	select {
	case <-l.failed:
	default:
		cancel()
	}
	consumers.Wait()
	cancel()
}

func (l *load) recordError(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unexpected == nil {
		l.unexpected = err
	}
}

// send sends a message and reports whether it succeeded.
func (l *load) send(id string, fifo bool) bool {
	queue, m := "std", core.Message{Body: []byte(id + strings.Repeat(" ", 600))}
	if fifo {
		queue, m.Group, m.DedupID = "fifo", "g", id
	}
	_, err := l.client.Publish(context.Background(), queue, []core.Message{m}, nil)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sent[id] = err == nil
	if err != nil && fifo {
		l.dedup = m
	}
	return l.succeeded(err)
}

// succeeded reports whether err is nil, and records unexpected errors. The caller holds l.mu.
func (l *load) succeeded(err error) bool {
	if err != nil && !errors.Is(err, core.ErrStopped) && l.unexpected == nil {
		l.unexpected = fmt.Errorf("got %w, want ErrStopped", err)
	}
	return err == nil
}

func (l *load) sendAsync(id string) bool {
	m := core.Message{Body: []byte(id + strings.Repeat(" ", 300))}
	acked := make(chan error, 1)
	err := l.client.PublishAsync("std", []core.Message{m}, func(_ []core.Published, err error) {
		l.mu.Lock()
		l.called++
		l.sent[id] = err == nil
		l.mu.Unlock()
		acked <- err
	})
	if err == nil {
		l.mu.Lock()
		l.accepted++
		l.mu.Unlock()
		err = <-acked
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.succeeded(err)
}

// consume receives messages and deletes most of them.
func (l *load) consume(queue string, ended <-chan struct{}) bool {
	ds, err := l.client.Receive(context.Background(), queue, core.ReceiveOptions{Max: 5, Visibility: time.Hour, Wait: 5 * time.Millisecond}, nil)
	for i := range ds {
		id := strings.TrimSpace(string(ds[i].Body))
		if queue == "std" && i%4 == 3 {
			continue
		}
		s := core.Settlement{Receipt: ds[i].Receipt}
		l.mu.Lock()
		if !l.deleted[id] {
			l.deleted[id] = false // requested but not yet acknowledged
		}
		l.mu.Unlock()
		var errs []error
		errs, err = l.client.Settle(context.Background(), queue, []core.Settlement{s}, nil)
		err = errors.Join(append(errs, err)...)
		l.mu.Lock()
		l.deleted[id] = err == nil
		if err != nil {
			l.lease, l.queue = s, queue
		}
		l.mu.Unlock()
		if err != nil {
			break
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.succeeded(err) {
		return false
	}
	select {
	case <-ended:
		return len(ds) > 0
	default:
		return true
	}
}

// checkStopped checks that every operation on a failed node returns ErrStopped.
func (l *load) checkStopped(t *testing.T, n int, e *core.Engine) {
	ctx, c := context.Background(), l.client
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	one := []core.Message{{Body: []byte("late")}}
	ops := map[string]func() error{
		"publish":       func() error { _, err := c.Publish(ctx, "std", one, nil); return err },
		"publish async": func() error { return c.PublishAsync("std", one, func([]core.Published, error) { t.Error("called") }) },
		"receive":       func() error { _, err := c.Receive(ctx, "std", core.ReceiveOptions{Max: 1}, nil); return err },
		"receive, empty": func() error {
			_, err := c.Receive(ctx, "idle", core.ReceiveOptions{Max: 1, Wait: time.Hour}, nil)
			return err
		},
		"declare":       func() error { _, _, err := c.Declare(ctx, "new", cfg); return err },
		"declare again": func() error { _, _, err := c.Declare(ctx, "std", cfg); return err },
		"configure": func() error {
			_, err := c.Configure(ctx, "std", func(*settings.QueueConfig) error { return nil })
			return err
		},
		"purge":  func() error { return c.Purge(ctx, "std") },
		"delete": func() error { return c.Delete(ctx, "std") },
		"queue":  func() error { _, err := c.Queue(ctx, "std"); return err },
		"queues": func() error { _, err := c.Queues(ctx, "", "", 10); return err },
		"stats":  func() error { _, err := c.Stats(ctx, "std"); return err },
		"peek":   func() error { _, _, err := c.Peek(ctx, "std", core.PeekPos{}, 10); return err },
		"transaction": func() error {
			tx := c.Begin()
			if err := tx.Publish("std", one[0]); err != nil {
				return err
			}
			_, err := tx.Commit(ctx)
			return err
		},
		"the failure": e.Err,
	}
	if l.lease.Receipt != (core.Receipt{}) {
		ops["deletion again"] = func() error {
			errs, err := c.Settle(ctx, l.queue, []core.Settlement{l.lease}, nil)
			return errors.Join(append(errs, err)...)
		}
	}
	if l.dedup.DedupID != "" {
		ops["send again"] = func() error { _, err := c.Publish(ctx, "fifo", []core.Message{l.dedup}, nil); return err }
	}
	for name, op := range ops {
		if err := op(); !errors.Is(err, core.ErrStopped) {
			t.Errorf("fault at file operation %d: %s on a node that has failed: got %v, want ErrStopped", n, name, err)
		}
	}
}

// checkRecovery opens the store left by a crash and checks that every acknowledged operation survived.
func (l *load) checkRecovery(t *testing.T, n int, fs vfs.FS, quiet *slog.Logger) {
	t.Helper()
	db, boot, err := storage.Open(storage.Options{Dir: "data", FS: fs, Logger: quiet})
	if err != nil {
		t.Fatalf("fault at file operation %d: open after the failure: %v", n, err)
	}
	e, err := core.Open(core.Options{Store: db, Committer: db, Boot: boot, Logger: quiet})
	if err != nil {
		t.Fatal(err)
	}
	found := map[string]int{}
	for _, queue := range []string{"std", "fifo"} {
		var pos core.PeekPos
		for {
			page, next, err := e.Client(core.Principal{}).Peek(context.Background(), queue, pos, 100)
			if err != nil {
				t.Fatal(err)
			}
			for i := range page {
				found[strings.TrimSpace(string(page[i].Body))]++
			}
			if next == pos {
				break
			}
			pos = next
		}
	}
	for id, acked := range l.sent {
		gone, asked := l.deleted[id]
		switch {
		case acked && !asked && found[id] != 1:
			t.Errorf("fault at file operation %d: acknowledged message %s is stored %d times, want once", n, id, found[id])
		case gone && found[id] != 0:
			t.Errorf("fault at file operation %d: deleted message %s is still stored", n, id)
		case found[id] > 1:
			t.Errorf("fault at file operation %d: message %s is stored %d times, want at most once", n, id, found[id])
		}
	}
	if err := errors.Join(e.Close(), db.Close()); err != nil {
		t.Errorf("fault at file operation %d: close after recovery: %v", n, err)
	}
}
