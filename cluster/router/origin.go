package router

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
)

var errForeignShard = errors.New("the two shards hold the data of different clusters, or one of them has lost its data")

// DefinitionStore holds a shard's users and policies, and knows which cluster they come from. See ADR 41.
type DefinitionStore interface {
	// Origin identifies that cluster, or returns "" if it is unknown. It is called for each call from another shard, and must
	// not block.
	Origin() string
	// MayBeForeign reports whether there is a sign that the data is another cluster's. The shard then cannot get a shard with
	// another origin suspended.
	MayBeForeign() bool
	// PlanReplacement describes what changes if the shard takes the users, policies and origin of a shard with another
	// origin, and returns a function that makes the change. The function is nil if there is no such shard.
	PlanReplacement(context.Context) (effects []string, apply func(context.Context) error)
}

// unknownOrigin is the default of Options.Origin.
type unknownOrigin struct{}

func (unknownOrigin) Origin() string     { return "" }
func (unknownOrigin) MayBeForeign() bool { return false }

func (unknownOrigin) PlanReplacement(context.Context) ([]string, func(context.Context) error) {
	return nil, nil
}

// foreign reports whether a shard with the given origin holds another cluster's data. It returns false if either
// origin is unknown.
func (r *Router) foreign(origin string) bool {
	own := r.options.Origin.Origin()
	return own != "" && origin != "" && origin != own
}

// refuses reports whether the latest attempt to connect to a shard has found another origin.
func (r *Router) refuses(shard int) bool {
	p := r.peers.all()[shard]
	return p != nil && p.foreign.Load()
}

// originChangeEffects adds the consequences of changeOrigin to those of DefinitionStore.PlanReplacement.
func (r *Router) originChangeEffects(replacement []string) (effects []string) {
	if r.Suspended() == nil {
		effects = append(effects, fmt.Sprintf("WARNING: shard %d is not suspended, so it may be the intact one; "+
			"first run 'broker shard ls' on the other shard's primary", r.shard))
	}
	effects = append(append(effects, replacement...), effectLoss)
	if !r.isHome() {
		return append(effects, "it takes the queues of shard 0, drops its own empty queues, "+
			"and keeps and reports those that have messages")
	}
	if active := r.shards.active(); len(active) > 1 {
		effects = append(effects, fmt.Sprintf("it still uses shards %v, "+
			"and retention stays paused until all of them have responded", active))
	}
	return append(effects, effectTakeBack)
}

// changeOrigin makes this shard a member of another cluster, and confirms the loss of whatever that cluster had stored on it.
// The confirmation comes last, so that a failure ends no suspension.
func (r *Router) changeOrigin(ctx context.Context, effects []string, replace func(context.Context) error) error {
	if r.shards.sealed.Load() {
		return fmt.Errorf("%w: shard %d holds the data of a retired shard, which has no messages; start it empty",
			ErrState, r.shard)
	}
	id := r.identity
	id.edit(func() { id.resuming = true })
	defer id.edit(func() { id.resuming = false })
	// Check again, because clients could create queues until now if the shard was not suspended.
	if err := r.checkConflicts(ctx, true); err != nil {
		return err
	}
	r.catalog.takingBack.Lock() // a copier would bring back what forgetCluster drops
	err := r.forgetCluster(ctx)
	if err == nil {
		err = replace(ctx)
	}
	r.catalog.takingBack.Unlock()
	if err != nil {
		return err
	}
	r.peers.drainForeign()
	if err := id.save(true); err != nil {
		return err
	}
	r.log.Warn("loss of shard data confirmed", "shard", r.shard, "effects", strings.Join(effects, "; "))
	if r.isHome() {
		// As after any other loss, take the catalog entries back before clients can change them.
		for began := time.Now(); !r.reachesAnother(); {
			if time.Since(began) >= r.options.Patience || !r.sleep(ctx, minRedialPause) {
				break
			}
		}
		_ = r.catalog.confirmAll(ctx, core.HomeShard)
	}
	return nil
}

// reachesAnother reports whether any other shard with this shard's origin responds.
func (r *Router) reachesAnother() bool {
	for _, p := range r.peers.all() {
		if k := p.usable.Load(); k != nil && !r.foreign(k.origin) {
			return true
		}
	}
	return false
}

// forgetCluster drops what the shards of the next origin would mistake for data that they have lost, and take back: the
// states of the present origin's shards, and the stamps on this shard's copies of queues.
func (r *Router) forgetCluster(ctx context.Context) error {
	err := r.shards.update(ctx, func(states map[int]State) error {
		for shard, state := range states {
			// The home shard keeps the shards that its queues are placed on.
			keep := r.isHome() && state.inUse()
			if shard == core.HomeShard || keep {
				states[shard] = Active
			} else if !r.isHome() || state == Retired {
				delete(states, shard)
			}
		}
		return nil
	})
	if err != nil || r.isHome() {
		return err
	}

	err = r.catalog.eachName(ctx, func(name string) error {
		entry, _, err := r.entries.Get(name)
		if err != nil || entry.Copied == [2]uint64{} {
			return err
		}
		entry.Copied = [2]uint64{}
		return r.entries.Copy(entry, func(_, _ bool) bool { return true })
	})
	syncErr := r.entries.Sync(ctx) // even if only some entries have changed
	return cmp.Or(err, syncErr)
}
