package commit

import (
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/internal/lifecycle"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newTestSequencer returns a sequencer that is not running, so edits accumulate in its open batch.
func newTestSequencer(c Config) *Sequencer {
	c.Life = lifecycle.New(slog.New(slog.DiscardHandler), nil)
	c.Clock = clock.New(clock.Options{Logger: c.Life.Log})
	c.Events = new(event.Bus)
	c.FirstSeq = 1
	return NewSequencer(c)
}

// start runs seq until the test ends.
func start(t *testing.T, seq *Sequencer, to change.Committer) {
	seq.life.Background("commit", func() { seq.Run(to) })
	t.Cleanup(func() {
		seq.life.Close()
		seq.Close()
		seq.life.Wait()
		seq.Drain()
	})
}

// manual is a Committer whose commits end when the test calls finish.
type manual chan func(change.Pos, error)

func (m manual) Submit(_ *change.Change, done func(change.Pos, error)) { m <- done }

func (m manual) finish() { (<-m)(0, nil) }

func startManual(t *testing.T, c Config) (*Sequencer, manual) {
	seq := newTestSequencer(c)
	disk := make(manual, maxBatchesInFlight)
	start(t, seq, disk)
	return seq, disk
}

// write adds an operation that takes a sequence number, and sends that number to acks when it is acknowledged.
func write(t *testing.T, seq *Sequencer, lazy bool, acks chan<- change.Seq) {
	batch, err := seq.Begin()
	check(t, err)
	n := batch.TakeSeq()
	batch.Put(change.Edit{Kind: change.EditDropRecord, Key: []byte("a")})
	batch.OnAck(func(error) { acks <- n })
	seq.EndOperation(lazy)
	synctest.Wait()
}

func TestOperationsShareTheNextCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seq, disk := startManual(t, Config{})
		acks := make(chan change.Seq, 3)
		for range 3 {
			write(t, seq, false, acks)
		}
		for commits := range 2 {
			if len(acks) != commits {
				t.Errorf("%d acknowledgements after %d commits, want as many", len(acks), commits)
			}
			disk.finish()
		}
		if got := []change.Seq{<-acks, <-acks, <-acks}; !slices.Equal(got, []change.Seq{1, 2, 3}) {
			t.Errorf("acknowledged %v, want 1, 2 and 3", got)
		}
		if seq.DurableBatch() != 2 || seq.Barrier() != nil {
			t.Errorf("batch %d is durable, want batch 2 and nothing pending", seq.DurableBatch())
		}
	})
}

func TestLazyOperationStartsCommitOnlyAfterDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seq, disk := startManual(t, Config{})
		began := time.Now()
		write(t, seq, true, make(chan change.Seq, 1))
		disk.finish()
		if waited := time.Since(began); waited != maxLazyDelay {
			t.Errorf("the commit started after %v, want %v", waited, maxLazyDelay)
		}
	})
}

func TestAsyncCommitAcknowledgesOnceBeforeDurability(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seq, disk := startManual(t, Config{AsyncCommit: true})
		acks := make(chan change.Seq, 2)
		write(t, seq, false, acks)
		<-acks
		disk.finish()
		if len(acks) > 0 {
			t.Error("the operation was acknowledged again")
		}
	})
}

func TestAdmitWaitsForReservations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seq := newTestSequencer(Config{})
		seq.Admit(TargetBatchBytes + 1)
		admitted := make(chan bool, 1)
		go func() {
			seq.Admit(0)
			admitted <- true
		}()
		synctest.Wait()
		if len(admitted) > 0 || seq.TryAdmit(LargeOperationBytes) {
			t.Error("an operation was admitted to a fully reserved batch")
		}
		seq.ReleaseAdmission(TargetBatchBytes + 1)
		<-admitted
	})
}

// failing is a Committer that fails every commit.
type failing struct{ err error }

func (f failing) Submit(_ *change.Change, done func(change.Pos, error)) { go done(0, f.err) }

// An operation that depends on an earlier commit batch must fail if that batch has already failed. For example, a
// duplicate send depends on the batch of the original send.
func TestFailedBatchIsNeverReportedDurable(t *testing.T) {
	seq := newTestSequencer(Config{})
	start(t, seq, failing{errors.New("no disk")})
	g, err := seq.Begin()
	if err != nil {
		t.Fatal(err)
	}
	g.Put(change.Edit{Kind: change.EditDropRecord, Key: []byte("a")})
	n, done := g.n, g.done
	seq.End()
	if err := done.Wait(); !errors.Is(err, change.ErrStopped) {
		t.Errorf("batch error = %v, want ErrStopped", err)
	}
	seq.life.Wait()
	late := seq.ResultOf(n)
	if late == nil {
		t.Fatal("the failed batch is reported as durable")
	}
	if err := late.Wait(); !errors.Is(err, change.ErrStopped) {
		t.Errorf("looking up the batch after it failed returned %v, want ErrStopped", err)
	}
}

func TestPanicDoesNotCommitHalfOfAnOperation(t *testing.T) {
	const variable = "LEASEMQ_TEST_PANIC"
	if end := os.Getenv(variable); end != "" {
		defer func() { _ = recover() }() // reached only if the sequencer was unlocked
		seq := newTestSequencer(Config{})
		_, err := seq.Begin()
		check(t, err)
		if end == "End" {
			defer seq.End()
		} else {
			defer seq.EndOperation(false)
		}
		panic("bug")
	}
	for _, end := range []string{"End", "EndOperation"} {
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), variable+"="+end)
		if out, err := child.CombinedOutput(); err == nil || !strings.Contains(string(out), "panic: bug") {
			t.Errorf("with %s, the process ended with %v:\n%s", end, err, out)
		}
	}
}

func TestBarrierCoversMemoryBatches(t *testing.T) {
	for _, followsCommit := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			seq, disk := startManual(t, Config{})
			op := Operation{Order: new(Order), InMemory: true}
			if followsCommit {
				write(t, seq, false, make(chan change.Seq, 1))
				op.After = 1
			}
			batch, err := seq.BeginOperation(op)
			check(t, err)
			batch.OnAck(func(error) {})
			result := batch.Result()
			seq.EndOperation(true) // lazy, so that only the barrier hurries it
			if barrier := seq.Barrier(); barrier != result {
				t.Errorf("following a commit = %v: the barrier is not the result of the memory batch", followsCommit)
			}
			if followsCommit {
				disk.finish()
			}
			began := time.Now()
			check(t, result.Wait())
			if waited := time.Since(began); waited > 0 {
				t.Errorf("the barrier waited for %v", waited)
			}
		})
	}
}
