package router

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/wait"
)

// tombstonePrefix starts the name of the record that stores a queue's tombstone.
const tombstonePrefix = "shards/deleted/"

// maxTombstones limits the tombstones that wait for unreachable shards. A shard whose tombstone was dropped keeps the
// messages of its partition, and reports them; see catalog.apply.
const maxTombstones = 1000

// queueID tells apart the queues that have had the same name, even if a restored home shard has reused a UID.
type queueID struct {
	UID       core.QID `json:"uid"`
	CreatedAt int64    `json:"created_at"`
}

func idOf(d core.CatalogEntry) queueID { return queueID{d.UID, d.CreatedAt} }

// tombstone represents a deleted queue until all of its partitions have been deleted. It keeps the name from being
// reused, because the messages of an unreachable partition would otherwise reappear in the new queue.
type tombstone struct {
	queueID
	Partitions []int `json:"partitions"`

	announced bool // the queue has been deleted on the home shard, and the copiers know; guarded by catalog.mu
}

// adoptCall asks the home shard to add a partition on the calling shard. If UID is 0, the calling shard has created the
// queue on demand, and the home shard first adds Encoded to the catalog.
type adoptCall struct {
	Name    string
	UID     core.QID
	Encoded []byte
}

// catalog keeps the placement of queues current. It implements the catalog methods of core.Router.
type catalog struct {
	router *Router
	wake   chan struct{} // wakes maintain; capacity 1
	// A copier has confirmed catalog entries, a tombstone has been removed, or a review has ended.
	progress signal

	requests atomic.Uint64                // number of the latest request to review every queue
	outdated signal                       // requests has risen
	reviewed atomic.Pointer[reviewResult] // nil until the first review has ended

	takingBack sync.Mutex // held while a copier stores a shard's catalog entries; see copier.takeBack

	mu         sync.Mutex // taken under engine locks
	tombstones map[string]*tombstone
	stranded   map[string]struct{} // queues that may have stranded messages; see core.Router.Stranded
	misplaced  map[string]error    // why a queue could not be placed as its policy asks
	orphans    map[string]bool     // the partitions that this shard has reported as missing from the catalog
}

func newCatalog(r *Router) *catalog {
	return &catalog{
		router: r, wake: make(chan struct{}, 1), tombstones: map[string]*tombstone{}, stranded: map[string]struct{}{},
		orphans: map[string]bool{},
	}
}

// schedule runs f under the lock, and then wakes maintain.
func (c *catalog) schedule(f func()) {
	c.mu.Lock()
	f()
	c.mu.Unlock()
	wait.Signal(c.wake)
}

// Changed implements core.Router.
func (c *catalog) Changed(name string) {
	c.router.partitions.valid.Store(false)
	c.mu.Lock()
	delete(c.misplaced, name) // the queue has been deleted, or its settings have been corrected
	c.mu.Unlock()
	for _, p := range c.router.peers.all() {
		p.copier.mark(name)
	}
}

// PoliciesChanged implements core.Router.
func (c *catalog) PoliciesChanged() {
	c.requests.Add(1)
	c.outdated.broadcast()
}

// Stranded implements core.Router.
func (c *catalog) Stranded(name string) { c.schedule(func() { c.stranded[name] = struct{}{} }) }

func (c *catalog) shardsChanged() {
	if c.router.isHome() {
		c.Changed(shardListKey)
	}
	c.PoliciesChanged()
}

// reviewResult is the outcome of a review that began after the numbered request.
type reviewResult struct {
	request uint64
	err     error
}

// keepReviewed reviews the queues whenever that is requested, until the router is closed. A review of a large catalog
// takes seconds, so it does not share a goroutine with maintain.
func (c *catalog) keepReviewed() {
	r := c.router
	for done := uint64(0); r.ctx.Err() == nil; {
		outdated := c.outdated.wait()
		request := c.requests.Load()
		if request == done {
			select {
			case <-outdated:
			case <-r.ctx.Done():
			}
			continue
		}
		err := c.review(r.ctx)
		c.reviewed.Store(&reviewResult{request, err})
		c.progress.broadcast()
		if err == nil {
			done = request
			continue
		}
		r.log.Debug("reviewing the catalog failed; retrying", "error", err)
		r.sleep(r.ctx, retryInterval)
	}
}

// awaitReview waits for a review that covers the current shards and policies. The review continues if ctx ends first.
func (c *catalog) awaitReview(ctx context.Context) error {
	for request := c.requests.Load(); ; {
		progress := c.progress.wait()
		if last := c.reviewed.Load(); last != nil && last.request >= request {
			return last.err
		}
		select {
		case <-progress:
		case <-ctx.Done():
			return ctx.Err()
		case <-c.router.ctx.Done():
			return core.ErrStopped
		}
	}
}

// maintain removes tombstones and places stranded messages until the router is closed.
func (c *catalog) maintain() {
	r := c.router
	for {
		if err := errors.Join(c.removeTombstones(), c.placeStranded()); err != nil {
			r.log.Debug("catalog maintenance failed; retrying", "error", err)
			if !r.sleep(r.ctx, retryInterval) {
				return
			}
			continue
		}
		select {
		case <-c.wake:
		case <-r.ctx.Done():
			return
		}
	}
}

// eachName calls visit for every catalog entry, until visit returns an error. It continues if the error says that the
// queue has been deleted or is damaged, so that one damaged queue does not affect the others.
func (c *catalog) eachName(ctx context.Context, visit func(name string) error) error {
	for after := ""; ; {
		names, err := c.router.entries.Names(ctx, after, pageEntries)
		if err != nil || len(names) == 0 {
			return cmp.Or(err, ctx.Err())
		}
		for _, after = range names {
			if err := visit(after); err != nil && !errmatch.Any(err, core.ErrNoQueue, core.ErrCorrupt) {
				return err
			}
		}
	}
}

// review looks for stranded messages in every queue. On the home shard, it also places every queue again.
func (c *catalog) review(ctx context.Context) error {
	r := c.router
	misplaced := map[string]error{}
	err := c.eachName(ctx, func(name string) error {
		err := c.checkStranded(name)
		if !r.isHome() {
			return err
		}
		if err == nil {
			err = c.placeAgain(name)
		}
		if !errmatch.Any(err, core.ErrCrossShard, core.ErrInvalidConfig, core.ErrCorrupt) {
			return err
		}
		misplaced[name] = err
		return r.entries.Reassign(name, func(q core.Queue) (settings.Placement, error) {
			return r.withChangedAt(q.Placement, r.drainer.withdraw(q.Config.Kind, q.Placement)), nil
		})
	})
	if err != nil {
		return err
	}
	for name, err := range misplaced {
		r.log.Warn("queues cannot be placed as their settings ask; keeping their placement",
			"count", len(misplaced), "queue", name, "error", err)
		break
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.misplaced = misplaced
	return nil
}

// isStranded reports whether a queue needs a new partition on this shard. That is the case if this shard has created the
// queue on demand, or if it holds messages of the queue although the placement does not include it.
func (c *catalog) isStranded(d core.CatalogEntry, messages int64) bool {
	if c.router.shards.state(c.router.shard) == Retired {
		return false // the home shard would refuse the partition
	}
	unlisted := messages > 0 && !slices.Contains(d.Placement.Partitions, c.router.shard)
	return d.UID == 0 || unlisted
}

func (c *catalog) checkStranded(name string) error {
	d, messages, err := c.router.entries.Get(name)
	if err == nil && c.isStranded(d, messages) {
		c.Stranded(name)
	}
	return err
}

// placeStranded asks the home shard for a partition of each queue that has stranded messages on this shard.
func (c *catalog) placeStranded() (failed error) {
	r := c.router
	c.mu.Lock()
	names := c.stranded
	c.stranded = map[string]struct{}{}
	c.mu.Unlock()
	for name := range names {
		d, messages, err := r.entries.Get(name)
		switch {
		case err != nil || !c.isStranded(d, messages):
		case r.isHome():
			err = c.placeAgain(name, r.shard)
		default:
			_, err = adoptMethod.query(r.ctx, r, core.HomeShard, r.broker, adoptCall{name, d.UID, d.Encoded})
		}
		if err != nil && err != core.ErrNoQueue {
			failed = err
			c.Stranded(name)
		}
	}
	return failed
}

func serveAdopt(_ context.Context, s *inbound, _ *core.Client, in adoptCall) (none, error) {
	r := s.router
	shard := s.peer.Remote().Shard
	if state := r.shards.state(shard); !state.inUse() {
		return none{}, fmt.Errorf("%w: shard %d is %s", ErrState, shard, state)
	}
	if in.UID == 0 {
		if err := r.entries.Adopt(in.Encoded); err != nil {
			return none{}, err
		}
	}
	defer r.catalog.Changed(in.Name)
	return none{}, r.catalog.placeAgain(in.Name, shard)
}

// confirm runs on the home shard. It waits until the given shards have the current catalog entry of a queue. It also
// waits for the other shards while they are reachable, so that a client sees the change on every node.
func (c *catalog) confirm(ctx context.Context, name string, required []int) error {
	for shard, p := range c.router.peers.all() {
		need := slices.Contains(required, shard) && c.router.shards.state(shard) != Retired
		err := p.copier.await(ctx, need, func() bool { return p.copier.confirmed(name) })
		if errors.Is(err, core.ErrShardUnavailable) {
			if !need {
				continue
			}
			err = fmt.Errorf("%w; the change to queue %q is recorded, and is completed when the shard returns",
				err, name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// confirmAll waits until the required shard and all reachable shards have every current catalog entry.
func (c *catalog) confirmAll(ctx context.Context, required int) error {
	for shard, p := range c.router.peers.all() {
		if shard != required && p.usable.Load() == nil {
			continue
		}
		if err := p.copier.awaitSynced(ctx); err != nil && shard == required {
			return err
		}
	}
	return nil
}

// deleting reports whether the name has a tombstone.
func (c *catalog) deleting(name string) bool { return c.tombstone(name) != nil }

func (c *catalog) tombstone(name string) *tombstone {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.tombstones[name]
}

// delete runs on the home shard. It deletes a queue, and waits until all partitions are gone.
func (c *catalog) delete(ctx context.Context, client *core.Client, name string) error {
	r := c.router
	if r.resolvesConflict(client, name) {
		return client.Local().Delete(ctx, name)
	}
	if err := r.Suspended(); err != nil {
		return err
	}
	d, _, err := r.entries.Get(name)
	t := c.tombstone(name)
	if t == nil && (err != nil || d.Placement.HomeOnly()) {
		switch deleted, err := r.entries.DeleteHomeOnly(ctx, client, name); {
		case err != nil:
			return err
		case deleted:
			return c.confirm(ctx, name, nil)
		}
		// The queue has just gained a partition on another shard, so it needs a tombstone after all.
		if d, _, err = r.entries.Get(name); err != nil {
			return err
		}
	}
	if err := client.Authorize(core.OnQueue(access.Manage, name)); err != nil {
		return err
	}
	if t == nil {
		t = &tombstone{queueID: idOf(d), Partitions: d.Placement.Partitions}
		if err := c.beginDelete(context.WithoutCancel(ctx), client.Local(), d.Name, t); err != nil {
			return err
		}
	}
	c.mu.Lock()
	partitions := t.Partitions
	c.mu.Unlock()
	if err := c.confirm(ctx, name, partitions); err != nil {
		return err
	}
	for timeout := time.After(r.options.Patience); ; {
		changed := c.progress.wait()
		if c.tombstone(name) != t {
			return nil
		}
		select {
		case <-changed:
		case <-timeout:
			return fmt.Errorf("%w: queue %q is still being deleted", core.ErrShardUnavailable, name)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// beginDelete stores a tombstone, and then deletes the queue on the home shard. It returns core.ErrNoQueue if another
// client has deleted the queue first.
func (c *catalog) beginDelete(ctx context.Context, client *core.Client, name string, t *tombstone) error {
	name = strings.Clone(name)
	c.mu.Lock()
	first := c.tombstones[name] == nil
	if first {
		c.tombstones[name] = t
	}
	c.mu.Unlock()
	if !first {
		return core.ErrNoQueue
	}
	// Read the queue again, now that the tombstone keeps it from being created or placed.
	d, _, err := c.router.entries.Get(name)
	if err == nil && d.UID != t.UID {
		err = core.ErrNoQueue
	}
	var q core.Queue
	if err == nil {
		q, err = c.router.entries.Describe(name)
	}
	if err == nil {
		err = client.CheckPrecondition(q) // a stored tombstone cannot be taken back
	}
	if err == nil {
		c.mu.Lock()
		t.Partitions = d.Placement.Partitions // the queue may have gained a partition since the first read
		c.mu.Unlock()
		err = c.router.putRecord(ctx, tombstonePrefix+name, t)
	}
	if err != nil {
		c.schedule(func() { delete(c.tombstones, name) })
		return err
	}
	// The deletion is decided, so complete it even if the queue has just changed or the client has lost its permission.
	if err = client.If(nil).Local().Delete(ctx, name); errors.Is(err, core.ErrForbidden) {
		err = c.router.broker.Delete(ctx, name)
	}
	c.schedule(func() { t.announced = err == nil })
	return err
}

// loadTombstones completes the deletions that an earlier term has begun on the home shard.
func (c *catalog) loadTombstones(ctx context.Context) error {
	r := c.router
	var bad error
	err := r.broker.Records(ctx, tombstonePrefix, "", func(record string, value []byte) bool {
		name := strings.TrimPrefix(record, tombstonePrefix)
		t := &tombstone{announced: true}
		if bad = json.Unmarshal(value, t); bad == nil {
			c.tombstones[name] = t
			_, bad = r.entries.Remove(name, func(uid core.QID, _ int64) bool { return uid == t.UID })
		}
		return bad == nil
	})
	return cmp.Or(err, bad)
}

// deletedNames returns the names that have a tombstone.
func (c *catalog) deletedNames() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.tombstones))
}

// removeTombstones frees the names of the queues whose partitions have all been deleted.
func (c *catalog) removeTombstones() error {
	r := c.router
	for _, name := range c.deletedNames() {
		c.mu.Lock()
		t := c.tombstones[name]
		announced := t != nil && t.announced
		excess := len(c.tombstones) > maxTombstones
		c.mu.Unlock()
		if !announced {
			continue
		}
		skipped, done := c.partitionsDeleted(name, t.Partitions, excess)
		if !done {
			continue
		}
		if skipped != nil {
			r.log.Warn("too many deleted queues wait for unreachable shards; leaving partitions there",
				"queue", name, "shards", skipped)
		}

		if err := r.mover.review(r.ctx, movesOf(t.UID)); err != nil {
			return err
		}
		tx := r.broker.Begin()
		if err := tx.DropRecord(tombstonePrefix + name); err != nil {
			return err
		}
		// Commits are ordered, so a new queue of this name cannot become durable before the record is gone.
		if err := tx.CommitAsync(func([]core.Published, error) {}); err != nil {
			return err
		}
		c.mu.Lock()
		delete(c.tombstones, name)
		c.mu.Unlock()
		c.progress.broadcast()
	}
	return nil
}

// partitionsDeleted reports whether none of the shards still has to confirm the deletion of the queue. If
// skipUnreachable is set, it disregards the shards that have no link, and returns them.
func (c *catalog) partitionsDeleted(name string, shards []int, skipUnreachable bool) (skipped []int, done bool) {
	r := c.router
	for _, shard := range shards {
		p := r.peers.all()[shard]
		waiting := p != nil && !p.copier.confirmed(name) && r.shards.state(shard) != Retired
		if !waiting {
			continue
		}
		if !skipUnreachable || p.current.Load() != nil {
			return nil, false
		}
		skipped = append(skipped, shard)
	}
	return skipped, true
}
