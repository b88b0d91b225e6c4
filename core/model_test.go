package core_test

import (
	"flag"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"pgregory.net/rapid"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestModel runs random operations on an engine with real storage and fake time, and compares the observable
// state with a simple reference model (model_queue_test.go). On failure it prints how to reproduce the run.
//
// LEASEMQ_SEEDS sets the number of runs per profile, or a total duration. A run has a few hundred steps.
func TestModel(t *testing.T) {
	tier.NoRace(t)
	profiles := []profile{
		{name: "small", runs: 110, steps: 700},
		{name: "no-window", runs: 40, steps: 400, paged: true, tune: func(o *core.Options) { o.WindowBytes = 1 }},
		{name: "small-cache", runs: 30, steps: 400, paged: true, tune: func(o *core.Options) { o.WindowBytes = 1500 }},
		{name: "uncached-bodies", runs: 15, steps: 400, paged: true, pad: 5000, tune: func(o *core.Options) { o.WindowBytes = 20_000 }},
		{name: "large-bodies", runs: 12, steps: 300, paged: true, pad: 100_000, verifyEvery: 10},
		{name: "paced-dead-letters", runs: 6, steps: 300, paged: true, pad: 140_000, verifyEvery: 10},
		{name: "spilling", runs: 40, steps: 400, paged: true, maxReturned: 2},
		{name: "paged-groups", runs: 40, steps: 400, paged: true, pagedGroups: true},
	}
	divisor := tier.Size(t, 4, 1)
	for _, p := range profiles {
		t.Run(p.name, func(t *testing.T) {
			budget := runBudgetOf(t, p.runs/divisor)
			setRapid(t, "rapid.checks", max(budget.runs, 1))
			if budget.time == 0 {
				setRapid(t, "rapid.seed", 1) // use a fixed seed unless LEASEMQ_SEEDS is a duration
			}
			if raceEnabled {
				// Shorten the runs under the race detector, which is slow. Later steps cost the most, because there is
				// more state to verify.
				p.steps /= 3
			}
			setRapid(t, "rapid.steps", p.steps)
			for began := time.Now(); ; {
				rapid.Check(t, func(t *rapid.T) {
					rapid.SyncTest(t, func(t *rapid.T) { runModel(t, p) })
				})
				if time.Since(began)*time.Duration(len(profiles)) >= budget.time {
					break
				}
			}
		})
	}
}

// profile is one configuration of TestModel. It sets the number and length of the runs, and the engine's options.
type profile struct {
	name        string
	runs        int
	steps       int
	paged       bool // messages are read from storage one page at a time, so a receive may return a partial batch
	pad         int  // padding bytes per message
	verifyEvery int  // steps between full verifications; 0 means every step
	tune        func(o *core.Options)
	// maxReturned limits how many messages awaiting redelivery each lane keeps in memory; 0 means the default.
	maxReturned int
	// pagedGroups makes every queue with several groups page them out.
	pagedGroups bool
}

// setRapid sets a flag of the rapid package for this test, unless the flag was given on the command line.
func setRapid(t *testing.T, name string, value int) {
	set := false
	flag.Visit(func(f *flag.Flag) { set = set || f.Name == name })
	if set {
		return
	}
	f := flag.Lookup(name)
	before := f.Value.String()
	if err := f.Value.Set(strconv.Itoa(value)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := f.Value.Set(before); err != nil {
			t.Error(err)
		}
	})
}

func runModel(t *rapid.T, p profile) {
	r := newModelRun(t, p)
	defer r.close()
	verify := max(p.verifyEvery, 1)
	actions := r.actions()
	for name, f := range actions {
		actions[name] = func(t *rapid.T) {
			r.note("%s", name)
			f(t)
			r.quiesce()
			if slices.ContainsFunc(r.queues, (*mQueue).overflows) {
				r.verify()
			}
		}
	}
	actions[""] = func(*rapid.T) {
		r.steps++
		if r.steps%verify == 0 {
			r.verify()
		}
		r.checkStats()
		if r.steps%25 == 0 {
			r.recount()
		}
	}
	t.Repeat(actions)
	r.drainAll()
}

// modelRun holds an engine and its reference model.
type modelRun struct {
	t          *rapid.T
	p          profile
	n          *node
	start      time.Time
	steps      int
	passing    bool  // the current step only advances the clock
	verifiedAt int64 // when the queues were last compared with the model
	bodies     int
	queues     []*mQueue
	byID       map[core.MessageID][]*mMessage // all copies of a message; a topic publish stores one per bound queue
	retained   map[string]mRetained           // retained messages by topic
	owners     []*mOwner
	waiters    []*mWaiter
	gone       []mReceipt        // receipts of deleted or moved messages
	left       map[core.Seq]bool // the messages that the model has removed from their queues
	log        []string
	ended      bool
}

func newModelRun(t *rapid.T, p profile) *modelRun {
	r := &modelRun{t: t, p: p, start: time.Now(), byID: make(map[core.MessageID][]*mMessage), retained: make(map[string]mRetained)}
	r.left = make(map[core.Seq]bool)
	r.n = &node{
		t: t, fs: vfs.NewMem(),
		tune: func(o *core.Options) {
			core.SetSegmentBytes(o, 3000)
			core.SetReplayWindow(o, 2)
			if p.tune != nil {
				p.tune(o)
			}
		},
		opened: func(e *core.Engine) {
			if p.pagedGroups {
				core.SetMaxLanes(e, 1)
			}
			if p.maxReturned > 0 {
				core.SetMaxReturned(e, p.maxReturned)
			}
		},
	}
	r.n.open()
	for _, name := range []string{"a", "b", "c", "d"} {
		r.queues = append(r.queues, &mQueue{
			name: name, dedup: make(map[string]mDedup), afterPoison: make(map[string]bool), entries: make(map[core.Seq]*mEntry),
		})
	}
	return r
}

// note adds an operation to the trace printed on failure.
func (r *modelRun) note(format string, args ...any) {
	r.log = append(r.log, fmt.Sprintf("%8v %s", time.Since(r.start), fmt.Sprintf(format, args...)))
	if len(r.log) > 60 {
		r.log = r.log[1:]
	}
}

func (r *modelRun) failf(format string, args ...any) {
	r.t.Helper()
	for _, line := range r.log {
		r.t.Logf("%s", line)
	}
	r.t.Fatalf(format, args...)
}

func (r *modelRun) now() int64 { return r.n.engine.Now() }

// quiesce waits until all background goroutines are blocked. It then checks the results of any long polls that have
// finished.
func (r *modelRun) quiesce() {
	synctest.Wait()
	r.endWaits()
}

func (r *modelRun) close() {
	for _, w := range r.waiters {
		w.cancel()
	}
	r.n.close()
	synctest.Wait()
}
