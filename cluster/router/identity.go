package router

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/wait"
)

const (
	identityRecord = "shards/identity"      // names the record that holds the identityState
	stampInterval  = 100 * time.Millisecond // least time between two background writes of that record
	startupWait    = time.Second            // how long a starting shard waits for another shard to check it
	maxEpochStep   = 16                     // a larger jump in the epoch indicates a restore
)

// identityState is what a shard stores about its own history and those of the others.
type identityState struct {
	History history `json:"history"`
	// Overridden holds the numbers of the latest confirmations that are known to precede this store's own.
	Overridden []uint64      `json:"overridden,omitempty"`
	Generation uint32        `json:"generation"` // see Options.Generation
	Epoch      uint32        `json:"epoch"`
	Origin     string        `json:"origin,omitempty"` // the origin that Seen and SameOrigin refer to
	Seen       map[int]stamp `json:"seen"`             // the latest stamp of each other shard
	// Missing holds the stamps that this store lacks, by the shard that has seen them. An entry for this shard itself
	// means that the log was reseeded, and no other shard has checked the store since.
	Missing map[int]stamp `json:"missing"`
	// OtherOrigin holds the shards whose entry in Missing, if any, came with another origin. Either shard may have had the wrong
	// data, so such an entry lasts only until the two have the same origin.
	OtherOrigin map[int]bool `json:"other_origin,omitempty"`
	// SameOrigin holds the shards that have connected with this shard's origin since this shard's latest cold start.
	SameOrigin map[int]bool `json:"same_origin,omitempty"`
	// Recovering is set on the home shard from a confirmed loss until it has compared its catalog with every other shard.
	Recovering bool `json:"recovering,omitzero"`
}

// hello is exchanged when a link opens. The caller sets only Yours, Origin, MayBeForeign and Revision.
type hello struct {
	Yours        stamp // the latest stamp that the sender has seen of the receiver
	Mine         stamp
	Key          message.ReceiptKey
	Suspended    string // why the sender must not be used; empty if it may be
	Origin       string // see DefinitionStore
	MayBeForeign bool
	Format8      bool // the sender reads store format 8, which every shard requires; set only in the response
	Revision     revision
}

// identity detects that this shard has returned empty or older, and keeps the evidence that the other shards need for
// the same purpose. It implements the methods of core.Router that concern the shard's own state.
type identity struct {
	router  *Router
	term    uint64
	wake    chan struct{}         // wakes run; capacity 1
	written atomic.Bool           // the engine has stored something since the latest stamp
	resumed atomic.Bool           // a suspension has ended, and run must call Options.Provision
	refusal atomic.Pointer[error] // the result of Suspended; may be nil
	saving  chan struct{}         // capacity 1; holds a value while the record is being written

	mu        sync.Mutex
	state     identityState // History is durable; the other fields may be ahead of the record
	unsaved   bool
	checked   bool // another shard has checked this one in this term
	confirmed bool // a loss was confirmed in this term, so no other confirmation can be later
	resuming  bool // Router.Confirm has cleared Missing, but clients must still wait
	suspended bool // the latest result of Suspended was an error
}

func newIdentity(r *Router) *identity {
	id := &identity{router: r, term: rand.Uint64(), wake: make(chan struct{}, 1), saving: make(chan struct{}, 1)}
	id.state = identityState{
		Seen:        map[int]stamp{},
		Missing:     map[int]stamp{},
		OtherOrigin: map[int]bool{},
		SameOrigin:  map[int]bool{},
	}
	id.written.Store(true) // the previous term may have ended before it stamped its last writes
	return id
}

func (id *identity) load(ctx context.Context) error {
	b, err := id.router.broker.Record(ctx, identityRecord)
	if b != nil {
		err = json.Unmarshal(b, &id.state)
	}
	id.edit(func() {
		if id.state.reseededBefore(&id.router.options) {
			// A restore under another cluster name changes the origin of all shards, whose stamps stay valid.
			id.state.Origin = ""
		}
		if !id.state.continuedBy(&id.router.options) {
			clear(id.state.SameOrigin)
		}
	})
	return err
}

// reseededBefore reports whether the store was restored, or its log reseeded, before the term that o describes.
func (s *identityState) reseededBefore(o *Options) bool {
	// A second restore can repeat a generation, and then looks like a failover. Every restore moves the epoch far ahead.
	return len(s.History) > 0 && (s.Generation != o.Generation || o.Epoch > s.Epoch+maxEpochStep)
}

// continuedBy reports whether the term that o describes follows a failover or handover, and not a cold start.
func (s *identityState) continuedBy(o *Options) bool {
	return o.Continues && len(s.History) > 0 && !s.reseededBefore(o)
}

// start runs once the list of shards is loaded. Unless the term continues a running shard, it waits for a limited time
// until another shard has checked this one, or none has responded.
func (id *identity) start(ctx context.Context) {
	r := id.router
	continues := false
	defer r.work.Go(id.run)
	id.edit(func() {
		s := &id.state
		o := &r.options
		states := r.shards.current()
		reseeded := s.reseededBefore(o)
		continues = s.continuedBy(o)
		// A reseed may have lost writes, so the store is suspect until another shard in use has checked it.
		if reseeded && !id.checked && states[r.shard].inUse() {
			for shard, state := range states {
				if shard != r.shard && state.inUse() {
					s.Missing[r.shard] = stamp{}
				}
			}
		}
		s.Generation = o.Generation
		s.Epoch = o.Epoch
	})

	timeout := time.After(startupWait)
	for {
		changed := r.peers.changed.wait()
		pending := false
		for _, p := range r.peers.all() {
			pending = pending || !p.tried.Load()
		}
		id.mu.Lock()
		done := continues || !pending || id.checked
		id.mu.Unlock()
		if done {
			return
		}
		select {
		case <-changed:
		case <-timeout:
			return
		case <-ctx.Done():
			return
		}
	}
}

// Committed implements core.Router.
func (id *identity) Committed(edits []change.Edit) {
	other := func(e change.Edit) bool { return !bytes.HasSuffix(e.Key, []byte(identityRecord)) }
	if slices.ContainsFunc(edits, other) && !id.written.Swap(true) {
		wait.Signal(id.wake)
	}
}

// Suspended implements core.Router.
func (id *identity) Suspended() error {
	if err := id.refusal.Load(); err != nil {
		return *err
	}
	return nil
}

// edit runs f under the lock, and puts its changes into effect.
func (id *identity) edit(f func()) {
	id.mu.Lock()
	defer id.mu.Unlock()
	f()
	id.applyLocked()
}

// applyLocked puts changes of the state into effect.
func (id *identity) applyLocked() {
	r := id.router
	id.unsaved = true
	wait.Signal(id.wake)
	var err error
	if reason := id.reasonLocked(); reason != "" {
		err = fmt.Errorf("%w: %s", core.ErrShardUnavailable, reason)
	}
	id.refusal.Store(&err)
	if id.suspended == (err != nil) {
		return
	}
	if id.suspended = err != nil; id.suspended {
		r.log.Error("shard suspended", "shard", r.shard, "reason", id.reasonLocked())
	} else {
		r.log.Info("shard resumed", "shard", r.shard)
		id.resumed.Store(true)
	}
	for _, p := range r.callers.all() {
		leaveEvent.send(p, none{}) // the next link starts with the new state
	}
}

// reasonLocked says why this shard is suspended, or returns "".
func (id *identity) reasonLocked() string {
	self := id.router.shard
	s := &id.state
	var latest stamp
	foreign := -1 // the highest shard in s.OtherOrigin
	for shard, missing := range s.Missing {
		if missing.Time > latest.Time {
			latest = missing
		}
		if s.OtherOrigin[shard] {
			foreign = max(foreign, shard)
		}
	}
	format := func(s stamp) string { return time.UnixMilli(s.Time).UTC().Format(time.RFC3339) }
	var what string
	switch own := s.History.last(); {
	case len(s.Missing) == 0 && id.resuming:
		return fmt.Sprintf("shard %d is resuming", self)
	case len(s.Missing) == 0:
		return ""
	case latest.Count == 0:
		what = "was restored or reseeded, and no other shard has checked its data yet"
	case foreign >= 0:
		return fmt.Sprintf("shard %d has returned empty or with other data, "+
			"unless shard %d holds another cluster's data; "+
			"start the affected shard with its latest volumes, or run 'broker shard resume' on its primary",
			self, foreign)
	case latest.Confirmed > own.Confirmed && own.Count > 0:
		what = "has returned with data whose loss an operator has confirmed, " +
			"and lacks what it has stored since, until " + format(latest)
	case own.Count == 0:
		what = "has returned empty, and lacks what it stored until " + format(latest)
	default:
		what = "has returned with other data, and lacks writes that it made until " + format(latest)
		for _, earlier := range s.History { // skip the stamps that it has made since it returned
			if earlier.Time <= latest.Time {
				what = fmt.Sprintf("has returned with data from %s, and lacks writes that it made until %s",
					format(earlier), format(latest))
			}
		}
	}
	return fmt.Sprintf("shard %d %s; start it with its latest volumes, "+
		"or accept the loss with 'broker shard resume %[1]d'", self, what)
}

// reason says why this shard is suspended, or returns "".
func (id *identity) reason() string {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.reasonLocked()
}

// history returns this shard's durable history, and whether it is free of unconfirmed losses.
func (id *identity) history() (h history, complete bool) {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.state.History, len(id.state.Missing) == 0
}

// recovering returns identityState.Recovering.
func (id *identity) recovering() bool {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.state.Recovering
}

// greeting returns the hello for another shard. A shard that holds no partitions has nothing to lose, and is not checked.
func (id *identity) greeting(shard int) hello {
	r := id.router
	mayBeForeign := r.options.Origin.MayBeForeign()
	id.mu.Lock()
	defer id.mu.Unlock()
	id.updateOriginLocked()
	out := hello{Mine: id.state.History.last(), Key: r.options.Engine.ReceiptKey(), Suspended: id.reasonLocked()}
	out.Origin = id.state.Origin
	out.MayBeForeign = mayBeForeign
	out.Format8 = true
	out.Revision = currentRevision
	if shard == core.HomeShard || r.shards.state(shard).inUse() {
		out.Yours = id.state.Seen[shard]
	}
	return out
}

// updateOriginLocked forgets the shards of this shard's previous origin, whose stamps would suspend those of the new one.
func (id *identity) updateOriginLocked() {
	s := &id.state
	origin := id.router.options.Origin.Origin()
	if s.Origin != "" && s.Origin != origin {
		clear(s.Seen)
		clear(s.SameOrigin)
	}
	s.Origin = origin
}

// check compares this shard's history with the latest stamp that another shard has seen of it.
func (id *identity) check(shard int, in hello) {
	id.mu.Lock()
	defer id.mu.Unlock()
	id.updateOriginLocked()
	if id.router.foreign(in.Origin) {
		id.checkForeignLocked(shard, in)
		return
	}
	defer id.applyLocked()
	s := &id.state
	seen := in.Yours
	if in.Origin != "" {
		s.SameOrigin[shard] = true
		if s.OtherOrigin[shard] {
			delete(s.OtherOrigin, shard)
			delete(s.Missing, shard)
		}
	}
	if seen.Count == 0 {
		return
	}
	delete(s.Missing, id.router.shard)
	// The other shard may have been restored too. An older stamp from it does not disprove a loss.
	old := s.Missing[shard]
	later := cmp.Or(cmp.Compare(seen.Confirmed, old.Confirmed), cmp.Compare(seen.Time, old.Time)) >= 0
	id.checked = true
	if seen.Confirmed < s.History.last().Confirmed && id.confirmed {
		s.override(seen)
	}
	if later && s.lacks(seen) {
		s.Missing[shard] = seen
		delete(s.OtherOrigin, shard)
	}
}

// checkForeignLocked is like check for a shard with another origin. No confirmation overrides its stamp, because
// those of different clusters have no order.
func (id *identity) checkForeignLocked(shard int, in hello) {
	s := &id.state
	if _, known := s.Missing[shard]; known || s.History.lists(in.Yours.point()) {
		return
	}
	// A shard that has only joined may have started empty together with this one, and now have its volumes back.
	keptRunning := s.SameOrigin[shard] && id.router.shards.state(shard).inUse()
	if keptRunning || in.MayBeForeign || id.isOutsiderLocked(shard) {
		return
	}
	s.Missing[shard] = in.Yours
	s.OtherOrigin[shard] = true
	id.applyLocked()
}

// isOutsiderLocked reports whether this cluster uses several shards, and the given one is not among them. A shard that knows
// of no other may have lost its list.
func (id *identity) isOutsiderLocked(shard int) bool {
	inUse := func(shard int) bool { return id.router.shards.state(shard).inUse() }
	return !inUse(shard) && slices.ContainsFunc(slices.Collect(maps.Keys(id.state.Seen)), inUse)
}

// lacks reports whether the store lacks writes up to a stamp, and no operator has confirmed their loss.
func (s *identityState) lacks(seen stamp) bool {
	// Only a clock says that an unknown confirmation with a lower number was earlier. A store without the list was
	// confirmed by a version that kept none.
	lower := seen.Confirmed < s.History.last().Confirmed
	unordered := lower && seen.Confirmed > 0 && s.Overridden != nil && !slices.Contains(s.Overridden, seen.Confirmed)
	return unordered || !s.History.succeeds(seen)
}

// override records that the confirmation in a stamp precedes this store's own.
func (s *identityState) override(earlier stamp) {
	if list := s.Overridden; !slices.Contains(list, earlier.Confirmed) {
		s.Overridden = append(slices.Clone(list[max(0, len(list)+1-maxHistory):]), earlier.Confirmed)
	}
}

// record remembers a stamp of another shard, which has passed the check on the link that the stamp came from. The origin
// is that of the link.
func (id *identity) record(shard int, origin string, s stamp) {
	id.mu.Lock()
	defer id.mu.Unlock()
	id.updateOriginLocked()
	if id.router.foreign(origin) {
		return
	}
	if old := id.state.Seen[shard]; s.Count > 0 && (s.Term != old.Term || s.Count > old.Count) {
		id.state.Seen[shard] = s
		id.unsaved = true
		wait.Signal(id.wake)
	}
}

// run saves changes until the router is closed. An idle shard writes nothing.
func (id *identity) run() {
	r := id.router
	for {
		select {
		case <-id.wake:
		case <-r.ctx.Done():
			return
		}
		r.hold.update()
		r.peers.drainForeign()
		if r.Sharded() && id.save(false) != nil {
			wait.Signal(id.wake)
		}
		if f := r.options.Provision; id.resumed.Swap(false) && f != nil {
			f(r.ctx)
		}
		r.sleep(r.ctx, stampInterval)
	}
}

// save stores the state if it has changed. Unless the shard has an unconfirmed loss, the history then includes all
// earlier commits. If confirm is set, save confirms the loss, and the caller must clear id.resuming.
func (id *identity) save(confirm bool) error {
	r := id.router
	id.saving <- struct{}{}
	defer func() { <-id.saving }()

	// Work on a copy, so that id.mu is not held during the write.
	id.mu.Lock()
	if confirm && r.isHome() {
		id.state.Recovering = true
	}
	state := id.state
	state.Seen = maps.Clone(state.Seen)
	state.Missing = maps.Clone(state.Missing)
	state.OtherOrigin = maps.Clone(state.OtherOrigin)
	state.SameOrigin = maps.Clone(state.SameOrigin)
	unsaved := id.unsaved
	id.unsaved = false
	id.mu.Unlock()

	next := state.History.last()
	stamped := confirm
	if !confirm && len(state.Missing) == 0 {
		stamped = id.written.Swap(false)
	}
	if !stamped && !unsaved {
		return nil
	}
	if confirm {
		state.override(next)
		for _, missing := range state.Missing {
			state.override(missing)
			next.Confirmed = max(next.Confirmed, missing.Confirmed)
		}
		// The lost history may hold confirmations that no shard has reported yet. Using the current time outranks them.
		next.Confirmed = max(next.Confirmed+1, uint64(r.wallTime()))
		clear(state.Missing)
	}
	if stamped {
		next.Term = id.term
		next.Count++
		next.Time = r.wallTime()
		state.History = state.History.with(next)
	}

	err := r.putRecord(r.ctx, identityRecord, state)
	if err == nil {
		err = r.entries.Sync(r.ctx) // an asynchronous commit returns before it is durable
	}
	id.mu.Lock()
	if err != nil {
		id.unsaved = true
	} else {
		id.state.History = state.History
		if confirm {
			id.state.Overridden = state.Overridden
			id.confirmed = true
		}
	}
	id.mu.Unlock()
	if err != nil {
		id.written.Store(true)
		return err
	}

	if confirm {
		id.edit(func() {
			maps.DeleteFunc(id.state.Missing, func(shard int, missing stamp) bool {
				return shard == r.shard || state.History.succeeds(missing)
			})
			id.resuming = true
		})
	}
	if stamped {
		for _, p := range r.callers.all() {
			stampEvent.send(p, next)
		}
	}
	return nil
}
