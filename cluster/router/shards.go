package router

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
)

// State is the role of a shard in the cluster. A shard goes through the states in the order below. In every state, its
// nodes serve clients.
type State string

// The states of a shard. The values are persisted.
const (
	Joined   State = "joined"   // has connected to the home shard, but has not been added; holds no partitions
	Active   State = "active"   // takes new partitions and messages
	Draining State = "draining" // takes no new messages, so that consumers empty it
	Retired  State = "retired"  // holds no partitions; its number cannot be used again
)

// inUse reports whether a shard in this state can hold messages.
func (s State) inUse() bool { return s == Active || s == Draining }

// rank returns the position of s in the order of the states, or -1 for an unknown shard.
func (s State) rank() int { return slices.Index([]State{Joined, Active, Draining, Retired}, s) }

// shardsRecord names the record that holds the states of all shards, in JSON.
const shardsRecord = "shards/list"

// shardList holds the states of all shards. The home shard changes them, and the others store a copy.
type shardList struct {
	router *Router
	states atomic.Pointer[map[int]State] // replaced, never modified
	mu     sync.Mutex                    // serializes changes
	// sealed is set once this shard is draining and empty; see drain.go. The shard then counts itself as retired, even
	// if the home shard's list does not say so yet.
	sealed  atomic.Bool
	changed signal
}

// current returns the states by shard, or nil if this shard knows of no other. The map must not be modified.
func (l *shardList) current() map[int]State {
	if m := l.states.Load(); m != nil {
		return *m
	}
	return nil
}

// state returns a shard's state, or "" if the shard is unknown.
func (l *shardList) state(shard int) State {
	if shard == l.router.shard && l.sealed.Load() {
		return Retired
	}
	return l.current()[shard]
}

// ShardState returns the state of a shard as this shard knows it, or "" if the shard is unknown. It does not block.
func (r *Router) ShardState(shard int) State { return r.shards.state(shard) }

// active returns the shards that take new messages, in ascending order.
func (l *shardList) active() []int {
	states := l.current()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(states)), func(shard int) bool { return states[shard] != Active })
}

// load reads the stored list, and adds the shards that Options.Shards asks for.
func (l *shardList) load(ctx context.Context) error {
	r := l.router
	var states map[int]State
	b, err := r.broker.Record(ctx, shardsRecord)
	if b != nil {
		err = json.Unmarshal(b, &states)
	}
	if err != nil {
		return err
	}
	if b, err = r.broker.Record(ctx, sealedRecord); err != nil {
		return err
	}
	l.sealed.Store(b != nil)
	if states != nil || !r.isHome() {
		l.mu.Lock()
		l.applyLocked(states)
		l.mu.Unlock()
	}
	wanted := map[int]State{}
	for _, shard := range r.options.Running {
		if shard != r.shard {
			wanted[shard] = Joined
		}
	}
	for shard := 1; shard < r.options.Shards; shard++ {
		wanted[shard] = Active
	}
	if !r.isHome() || len(wanted) == 0 {
		return nil
	}
	return l.merge(ctx, wanted)
}

// merge advances each shard to its state in another list. A state never goes back, so an older list changes nothing.
func (l *shardList) merge(ctx context.Context, other map[int]State) error {
	return l.update(ctx, func(states map[int]State) error {
		for shard, state := range other {
			if state.rank() > states[shard].rank() {
				states[shard] = state
			}
		}
		return nil
	})
}

// update lets edit change a copy of the states, and then stores and applies the result.
func (l *shardList) update(ctx context.Context, edit func(map[int]State) error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	states := map[int]State{core.HomeShard: Active}
	maps.Copy(states, l.current())
	if err := edit(states); err != nil || maps.Equal(states, l.current()) {
		return err
	}
	// Ignore cancellation. The commit may succeed anyway, and must then be applied.
	if err := l.router.putRecord(context.WithoutCancel(ctx), shardsRecord, states); err != nil {
		return err
	}
	l.applyLocked(states)
	return nil
}

func (l *shardList) applyLocked(states map[int]State) {
	r := l.router
	// A peer must exist before its state is visible, but must not connect until then: the hello would skip the check
	// for lost data. See identity.greeting.
	visible := make(chan struct{})
	r.peers.add(core.HomeShard, visible)
	for shard, state := range states {
		if r.isHome() || state.inUse() {
			r.peers.add(shard, visible)
		}
	}
	r.gate.Lock()
	l.states.Store(&states)
	r.gate.Unlock()
	close(visible)
	r.activate()
	r.catalog.shardsChanged()
	l.changed.broadcast()
}

// putRecord stores a value as JSON on this shard.
func (r *Router) putRecord(ctx context.Context, name string, value any) error {
	b, err := json.Marshal(value)
	if err != nil {
		return err
	}
	tx := r.broker.Begin()
	if err := tx.PutRecord(name, b); err != nil {
		return err
	}
	_, err = tx.Commit(ctx)
	return err
}

// join runs on the home shard when another shard connects.
func (l *shardList) join(ctx context.Context, shard int) error {
	if l.state(shard) != "" {
		return nil
	}
	return l.update(ctx, func(states map[int]State) error {
		if states[shard] == "" {
			l.router.log.Info("shard joined; add it with 'broker shard add'", "shard", shard)
			states[shard] = Joined
		}
		return nil
	})
}

// Add makes a running shard active, and gives it a partition of every standard queue whose shards setting includes it.
// Existing messages stay where they are. Add may be called on any shard, and does nothing new for an active shard.
// If ctx ends first, the copying and placing of queues continue, and the next call waits only for the rest.
//
// The error wraps [ErrState] if the shard has not connected to the home shard, or is draining or retired.
func (r *Router) Add(ctx context.Context, shard int) error {
	if !r.isHome() {
		_, err := addShardMethod.query(ctx, r, core.HomeShard, r.broker, shard)
		return err
	}
	if err := r.Suspended(); err != nil || shard == core.HomeShard {
		return err
	}
	for began := time.Now(); r.peers.all()[shard] == nil; {
		if time.Since(began) > r.options.Patience || !r.sleep(ctx, minRedialPause) {
			return fmt.Errorf("%w: shard %d has not joined the cluster; start its nodes with --shard %d, "+
				"or try again if they are starting", ErrState, shard, shard)
		}
	}
	activate := func(states map[int]State) error {
		if state := states[shard]; state == Draining || state == Retired {
			return fmt.Errorf("%w: shard %d is %s, and its number cannot be used again; "+
				"start a shard with a new number", ErrState, shard, state)
		}
		states[shard] = Active
		return nil
	}
	// Copy the catalog entries first, so that dead-letter queues and forwarding targets exist before any message
	// arrives.
	copier := r.peers.all()[shard].copier
	err := activate(map[int]State{shard: r.shards.state(shard)})
	if err == nil {
		err = copier.awaitSynced(ctx)
	}
	if err == nil {
		err = r.shards.update(ctx, activate)
	}
	if err == nil {
		err = r.catalog.awaitReview(ctx)
	}
	if err != nil {
		return err
	}
	r.log.Info("shard added", "shard", shard)
	if f := r.options.Provision; f != nil {
		f(ctx)
	}
	return r.catalog.confirmAll(ctx, shard)
}
