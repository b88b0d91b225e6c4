package router

import (
	"context"
	"fmt"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/wait"
)

// discardHold keeps this shard's queue settings from discarding messages while another shard may have newer ones. See
// core.Catalog.HoldDiscards and ADR 23.
type discardHold struct {
	router *Router

	mu       sync.Mutex
	started  bool     // Open has loaded the state that the decision depends on
	released bool     // the settings are known to be current
	source   *inbound // the open link on which the home shard has sent every catalog entry; may be nil
}

// edit runs f under the lock, and then starts or ends the hold.
func (h *discardHold) edit(f func()) {
	r := h.router
	h.mu.Lock()
	defer h.mu.Unlock()
	f()
	was := h.released
	switch {
	case !h.started || r.Suspended() != nil:
		h.released = false
	case h.source != nil:
		h.released = true
	default:
		h.released = r.isHome() && h.catalogChecked()
	}
	if h.released == was {
		return
	}
	r.entries.HoldDiscards(!h.released)
	if h.released && r.isHome() {
		for _, p := range r.peers.all() {
			wait.Signal(p.copier.wake)
		}
	}
}

// update starts or ends the hold after the state of the router has changed.
func (h *discardHold) update() { h.edit(func() {}) }

// catalogChecked reports whether the home shard has taken back the catalog entries that it may have lost. One other
// shard is enough to reveal a loss. After a loss, any of them may have the latest catalog entry.
func (h *discardHold) catalogChecked() bool {
	r := h.router
	some := false
	all := true
	for shard, p := range r.peers.all() {
		if r.shards.state(shard).inUse() {
			synced := p.copier.synced.Load()
			some = some || synced
			all = all && synced
		}
	}
	if !r.identity.recovering() {
		return some || all
	}
	if all {
		r.identity.edit(func() { r.identity.state.Recovering = false })
	}
	return all
}

func (h *discardHold) active() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.released
}

// linkClosed starts the hold if the home shard's changes can no longer arrive.
func (h *discardHold) linkClosed(s *inbound) {
	h.edit(func() {
		if h.source == s {
			h.source = nil
		}
	})
}

// note returns a clause to add to the report that a shard does not respond, or "" if that does not cause a hold here.
func (h *discardHold) note(shard int) string {
	if r := h.router; h.active() && (r.isHome() || shard == core.HomeShard) {
		return fmt.Sprintf("; it may have newer queue settings, "+
			"so retention and drop-oldest limits are paused on shard %d", r.shard)
	}
	return ""
}

// syncPolicies calls Options.SyncPolicies.
func (s *inbound) syncPolicies(ctx context.Context) error {
	r := s.router
	if r.options.SyncPolicies != nil && !r.isHome() {
		if err := r.options.SyncPolicies(ctx); err != nil {
			return fmt.Errorf("%w: shard %d cannot compare its policies: %v", core.ErrShardUnavailable, r.shard, err)
		}
	}
	return nil
}

func serveCatalogCurrent(ctx context.Context, s *inbound, _ *core.Client, _ none) (none, error) {
	h := &s.router.hold
	if err := s.syncPolicies(ctx); err != nil {
		return none{}, err
	}
	h.edit(func() { h.source = s })
	return none{}, nil
}
