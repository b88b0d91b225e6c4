package core

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/internal/lifecycle"
)

// failing is a Committer that fails every commit.
type failing struct{ err error }

func (f failing) Submit(_ *change.Change, done func(change.Pos, error)) { go done(0, f.err) }

// An operation that depends on an earlier commit batch must fail if that batch has already failed. For example, a
// duplicate send depends on the batch of the original send.
func TestFailedBatchIsNeverReportedDurable(t *testing.T) {
	life := lifecycle.New(slog.New(slog.DiscardHandler), nil)
	seq := newSequencer(life, clock.New(clock.Options{Logger: life.Log}), new(event.Bus), change.Seq(1<<40))
	life.Background(func() { seq.run(failing{errors.New("no disk")}) })
	g, err := seq.begin()
	if err != nil {
		t.Fatal(err)
	}
	g.put(change.Edit{Kind: change.EditDropRecord, Key: []byte("a")})
	n, done := g.n, g.done
	seq.end()
	if err := done.wait(); !errors.Is(err, ErrStopped) {
		t.Errorf("batch error = %v, want ErrStopped", err)
	}
	life.Wait()
	late := seq.commitOf(n)
	if late == nil {
		t.Fatal("the failed batch is reported as durable")
	}
	if err := late.wait(); !errors.Is(err, ErrStopped) {
		t.Errorf("looking up the batch after it failed returned %v, want ErrStopped", err)
	}
}
