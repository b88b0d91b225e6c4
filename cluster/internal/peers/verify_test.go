package peers

import (
	"context"
	"errors"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/wait"
)

// Two nodes apply the same records continuously, at different speeds. Verify must still obtain their digests at the
// same log position.
func TestVerifyUnderLoad(t *testing.T) {
	w := newTestCluster(t)
	states := []*state{openState(t, t.TempDir()), openState(t, t.TempDir())}
	var end atomic.Uint64 // last sequence number of the simulated log
	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer cancel()
	writers.Go(func() {
		for ctx.Err() == nil {
			end.Add(3)
			_ = wait.Sleep(ctx, time.Millisecond)
		}
	})
	for i, s := range states {
		s.applyTo(50)
		s.serve(w, i+1, Options{})
		writers.Go(func() {
			for ctx.Err() == nil {
				s.applyTo(max(s.last, end.Load()))
				_ = wait.Sleep(ctx, time.Duration(1+7*i)*time.Millisecond)
			}
		})
	}
	end.Add(50)
	for range 5 {
		digests, err := w.peers.Verify(testContext(t), []string{"n1", "n2"})
		if err != nil || digests[0].At != digests[1].At || digests[0].Sum != digests[1].Sum {
			t.Errorf("Verify = %+v, %v, want equal digests", digests, err)
		}
	}
}

func TestVerifyDetectsMismatch(t *testing.T) {
	w := newTestCluster(t)
	a, b, behind := openState(t, t.TempDir()), openState(t, t.TempDir()), openState(t, t.TempDir())
	for i, s := range []*state{a, b, behind} {
		s.applyTo(20)
		s.serve(w, i, Options{})
	}
	if _, err := w.peers.Verify(testContext(t), []string{"n0", "n1", "n2"}); err != nil {
		t.Fatal(err)
	}
	at, c := record(21)
	if err := a.db.Apply(at, []*change.Change{c}); err != nil {
		t.Fatal(err)
	}
	c.Edits[0].Value[3] ^= 1
	if err := b.db.Apply(at, []*change.Change{c}); err != nil {
		t.Fatal(err)
	}
	digests, err := w.peers.Verify(testContext(t), []string{"n0", "n1"})
	if !errors.Is(err, ErrStateMismatch) || len(digests) != 2 || digests[0].Sum == digests[1].Sum {
		t.Errorf("Verify of states that differ by one bit = %+v, %v, want ErrStateMismatch", digests, err)
	}
	// Node n2 has stopped applying records, so it never reaches a log position at which it can be compared with n0.
	w.peers.catchUpWait = 20 * time.Millisecond
	if _, err := w.peers.Verify(testContext(t), []string{"n0", "n2"}); !errors.Is(err, ErrNoCommonPosition) {
		t.Errorf("Verify with a lagging node returned %v, want ErrNoCommonPosition", err)
	}
	// Heartbeat records advance the log position without changing any data. Verify must succeed if one node is ahead of
	// the other only by heartbeats.
	at.Seq += 40
	if err := a.db.Apply(at, nil); err != nil {
		t.Fatal(err)
	}
	behind.applyTo(21)
	if _, err := w.peers.Verify(testContext(t), []string{"n0", "n2"}); err != nil {
		t.Errorf("Verify failed after log records that change no state: %v", err)
	}
	for _, nodes := range [][]string{nil, {"n0"}, make([]string, maxNodes+1), {"n0", "n 1"}} {
		if _, err := w.peers.Verify(testContext(t), nodes); err == nil {
			t.Errorf("an invalid list of %d nodes was accepted", len(nodes))
		}
	}
	if _, err := w.peers.Verify(testContext(t), []string{"n0", "n9"}); !errors.Is(err, ErrNoNode) {
		t.Errorf("Verify with a missing node returned %v, want ErrNoNode", err)
	}
	w.serve(0, Options{Dir: filepath.Join(t.TempDir(), "x")}) // starting a second server named n0 must not fail
}
