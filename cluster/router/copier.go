package router

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/wait"
)

// shardListKey is the name that a copier marks when the list of shards has changed. No queue has this name, and it sorts
// first.
const shardListKey = ""

// maxPendingCopies limits the names that a copier remembers while its shard is down.
const maxPendingCopies = 1 << 16

// problemRetryInterval is how often a copier sends the catalog entries again that its shard has refused.
const problemRetryInterval = 5 * time.Second

// inventory is one page of a shard's catalog entries.
type inventory struct {
	Entries []inventoryEntry
	History history // read before the entries
}

// inventoryEntry describes a shard's copy of one catalog entry, so that the home shard can tell whether it is current.
type inventoryEntry struct {
	Name   string
	ID     queueID
	Hash   []byte
	Copied [2]uint64
}

func hashEntry(d core.CatalogEntry) []byte {
	sum := sha256.Sum256(d.Encoded)
	return sum[:16]
}

// copyCall carries changes to the catalog, in the order in which to apply them.
type copyCall struct {
	Shards  map[int]State
	Queues  []queueChange
	History history // of the home shard; it includes the changes
}

type queueChange struct {
	Name       string
	Definition core.CatalogEntry // zero if the catalog has no such queue
	Deleted    queueID           // the queue, if it has a tombstone
	Named      bool              // the queue's own settings list the receiving shard
}

type copyResult struct {
	Shards   map[int]State
	Problems map[string]string   // the queues that the shard has left unchanged, each with the reason
	Newer    []core.CatalogEntry // the catalog entries that the home shard has lost
}

// copier runs on the home shard, and keeps one other shard's copy of the catalog current.
type copier struct {
	catalog *catalog
	peer    *peer
	wake    chan struct{} // capacity 1
	steps   atomic.Uint64 // rises while catalog entries are being compared, sorted or copied
	failing atomic.Int32  // number of steps that are being repeated after an error
	synced  atomic.Bool   // in this term, every difference that a comparison found has been copied or taken back
	skipped bool          // takeBack has left a catalog entry for the next pass; used only by run

	mu       sync.Mutex        // taken under engine locks
	pending  map[string]uint64 // names that the shard has not confirmed, each with the number of its latest change
	changes  uint64            // number of the latest change
	compared bool              // every difference between the shard's copy and the catalog is in pending
	overflow bool              // pending is incomplete
	problems map[string]string // see copyResult

	// everCompared is set by the first comparison in this term. From then on, pending also covers the changes that the
	// shard has missed in earlier terms.
	everCompared bool
}

func newCopier(c *catalog, p *peer) *copier {
	x := &copier{
		catalog:  c,
		peer:     p,
		wake:     make(chan struct{}, 1),
		pending:  map[string]uint64{},
		problems: map[string]string{},
	}
	x.mark(c.deletedNames()...)
	return x
}

// mark records that catalog entries have changed.
func (x *copier) mark(names ...string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.markLocked(names)
}

// markIfNeverCompared marks a catalog entry if the shard may have missed a change to it in an earlier term.
func (x *copier) markIfNeverCompared(name string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.everCompared && x.pending[name] == 0 {
		x.markLocked([]string{strings.Clone(name)})
	}
}

func (x *copier) markLocked(names []string) {
	for _, name := range names {
		if len(x.pending) >= maxPendingCopies && x.peer.current.Load() == nil {
			x.overflow = true // the comparison that starts the next link finds the change
			break
		}
		x.changes++
		x.pending[name] = x.changes
	}
	wait.Signal(x.wake)
}

// confirmed reports whether the shard has every change to a catalog entry that was made in this term.
func (x *copier) confirmed(name string) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return !x.overflow && x.pending[name] == 0
}

// has reports whether the shard's copy of a catalog entry is known to be current. Unlike confirmed, it returns false
// until the shard's copy has been compared with the catalog over the current link.
func (x *copier) has(name string) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.compared && x.pending[name] == 0
}

// current is like has, for all catalog entries.
func (x *copier) current() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.compared && len(x.pending) == 0
}

// await waits until the condition holds. For a required shard, it gives up once the copier has made no progress for
// Options.Patience. For any other shard, it waits at most that long in total, and only while the shard is usable.
func (x *copier) await(ctx context.Context, required bool, condition func() bool) error {
	r := x.catalog.router
	steps := x.steps.Load()
	deadline := time.Now().Add(r.options.Patience)
	for {
		progress := x.catalog.progress.wait()
		changed := r.peers.changed.wait()
		if condition() {
			return nil
		}
		if now := x.steps.Load(); required && now != steps && x.failing.Load() == 0 {
			steps = now
			deadline = time.Now().Add(r.options.Patience)
		}
		wait := min(time.Until(deadline), r.peers.patienceLeft(x.peer.shard))
		skip := !required && x.peer.usable.Load() == nil
		if wait <= 0 || skip {
			return r.peers.unavailable(x.peer.shard)
		}
		select {
		case <-progress:
		case <-changed:
		case <-time.After(wait):
		case <-ctx.Done():
			return ctx.Err()
		case <-r.ctx.Done():
			return core.ErrStopped
		}
	}
}

// awaitSynced waits until the shard has the named catalog entries as they are now. With no names, it waits for all.
func (x *copier) awaitSynced(ctx context.Context, names ...string) error {
	if len(names) > 0 {
		x.mark(names...)
		return x.await(ctx, true, func() bool {
			return !slices.ContainsFunc(names, func(name string) bool { return !x.confirmed(name) })
		})
	}
	var through uint64
	return x.await(ctx, true, func() bool {
		x.mu.Lock()
		defer x.mu.Unlock()
		if through == 0 && x.compared {
			through = x.changes
		}
		for _, change := range x.pending {
			if through == 0 || change <= through {
				return false
			}
		}
		return through > 0
	})
}

// run copies changes over one link until the link ends. The comparison of a large catalog takes seconds, so new changes
// do not wait for it.
func (x *copier) run(k *conn) {
	var comparing sync.WaitGroup
	comparing.Go(func() { x.retry(k, x.compare) })
	again := time.NewTicker(problemRetryInterval)
	defer again.Stop()
	r := x.catalog.router
	var announced bool
	for open := true; open; {
		x.mu.Lock()
		compared := x.compared
		x.mu.Unlock()
		held := r.hold.active() // read first, so that this pass sends whatever was taken back during the hold
		x.skipped = false
		x.retry(k, x.copyPending)
		if !announced && compared && !x.skipped && k.link.Err() == nil {
			x.synced.Store(true)
			r.hold.update()
			if !held {
				_, err := catalogCurrentMethod.callOn(r.ctx, k, r.broker, none{})
				announced = err == nil // otherwise the next pass tries again
			}
		}
		select {
		case <-x.wake:
		case <-again.C: // consumers may have emptied a partition that had a problem
			x.mu.Lock()
			x.markLocked(slices.Collect(maps.Keys(x.problems)))
			x.mu.Unlock()
		case <-k.link.Done():
			open = false
		}
	}
	comparing.Wait()
	x.mu.Lock()
	defer x.mu.Unlock()
	x.compared = false
}

// retry repeats a step until it succeeds or the link ends. The repetitions do not count as progress in await.
func (x *copier) retry(k *conn, step func(*conn) error) {
	err := step(k)
	if err != nil {
		x.failing.Add(1)
		defer x.failing.Add(-1)
	}
	for ; err != nil; err = step(k) {
		x.catalog.router.log.Debug("copying the catalog failed", "shard", k.shard, "error", err)
		if !wait.For(k.link.Done(), retryInterval) {
			return
		}
	}
}

// errUnconfirmed keeps a home shard that has lost data from changing the other shards.
var errUnconfirmed = errors.New("the home shard is suspended")

// fetchInventory returns a shard's catalog entries by name, and a history that they are no older than. It calls progress
// after each page.
func fetchInventory(
	ctx context.Context, k *conn, progress func(),
) (entries map[string]inventoryEntry, h history, err error) {
	entries = map[string]inventoryEntry{}
	for after := ""; ; progress() {
		page, err := inventoryMethod.callOn(ctx, k, k.peer.router.broker, after)
		if after == "" {
			h = page.History
		}
		if err != nil || len(page.Entries) == 0 {
			return entries, h, err
		}
		for _, e := range page.Entries {
			entries[e.Name] = e
			after = e.Name
		}
	}
}

// compare marks every catalog entry that differs between the catalog and the shard's copy.
func (x *copier) compare(k *conn) error {
	r := x.catalog.router
	own, complete := r.identity.history()
	if !complete {
		return errUnconfirmed
	}
	copies, _, err := fetchInventory(r.ctx, k, func() { x.steps.Add(1) })
	if err != nil {
		return err
	}
	differing := []string{shardListKey}
	err = x.catalog.eachName(r.ctx, func(name string) error {
		if err := k.link.Err(); err != nil {
			return err // do not delay the next link
		}
		x.steps.Add(1)
		d, _, err := r.entries.Get(name)
		if err == nil {
			if e := copies[name]; !bytes.Equal(e.Hash, hashEntry(d)) || !own.includes(e.Copied) {
				differing = append(differing, name)
			}
			delete(copies, name)
		}
		return err
	})
	if err != nil {
		return err
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.overflow = false // markLocked sets it again if the link has just ended and too many catalog entries differ
	x.markLocked(slices.AppendSeq(differing, maps.Keys(copies)))
	x.compared = !x.overflow
	x.everCompared = true
	clear(x.problems)
	return nil
}

// copyPending sends the marked catalog entries.
func (x *copier) copyPending(k *conn) error {
	r := x.catalog.router
	x.mu.Lock()
	pending := maps.Clone(x.pending)
	compared := x.compared
	x.mu.Unlock()
	for names := x.inOrder(pending, compared); len(names) > 0; {
		in, n, err := x.nextCall(names)
		if err != nil {
			return err
		}
		// Send only what is durable and stamped, and only while this node is the primary.
		if err := r.entries.Sync(r.ctx); err != nil {
			return err
		}
		if err := r.identity.save(false); err != nil {
			return err
		}
		if err := r.broker.ConfirmPrimary(); err != nil {
			return err
		}
		var complete bool
		if in.History, complete = r.identity.history(); !complete {
			return errUnconfirmed
		}
		out, err := copyMethod.callOn(r.ctx, k, r.broker, in)
		if err == nil {
			err = x.takeBack(k, out, pending)
		}
		if err != nil {
			return err
		}
		x.mu.Lock()
		for _, name := range names[:n] {
			if problem := out.Problems[name]; problem != "" && problem != x.problems[name] {
				r.log.Warn("partition differs from the catalog; keeping it",
					"shard", k.shard, "queue", name, "reason", problem)
			}
			delete(x.problems, name)
			if x.pending[name] == pending[name] { // otherwise the catalog entry has changed again
				delete(x.pending, name)
			}
		}
		maps.Copy(x.problems, out.Problems)
		x.mu.Unlock()
		x.catalog.schedule(func() {}) // wakes maintain, which may now be able to remove a tombstone
		x.catalog.progress.broadcast()
		names = names[n:]
	}
	return nil
}

// takeBack stores the states and catalog entries that the home shard has lost. It skips a catalog entry that has
// changed since the call, for example through another copier, because the shard has not compared its copy with that
// change.
func (x *copier) takeBack(k *conn, out copyResult, pending map[string]uint64) error {
	c := x.catalog
	r := x.catalog.router
	c.takingBack.Lock()
	defer c.takingBack.Unlock()
	if r.foreign(k.origin) {
		return errForeignShard
	}
	if err := r.shards.merge(r.ctx, out.Shards); err != nil {
		return err
	}
	for _, d := range out.Newer {
		x.mu.Lock()
		changed := x.pending[d.Name] != pending[d.Name]
		x.mu.Unlock()
		x.skipped = x.skipped || changed
		if changed || c.deleting(d.Name) {
			continue
		}
		d.Copied = [2]uint64{}
		err := c.store(d, func(_, _ bool) bool { return true })
		if errmatch.Any(err, core.ErrQueueExists, core.ErrCorrupt) {
			continue
		} else if err != nil {
			return err
		}
		r.log.Warn("took a newer queue definition back from another shard", "queue", d.Name, "shard", x.peer.shard)
		delete(out.Problems, d.Name)
		c.PoliciesChanged() // the catalog entry may be older than the list of shards
	}
	return nil
}

// inOrder sorts the pending names so that each queue follows its targets. Forwarding would skip a missing target,
// and lose its copy of the message. Until the shard's copy has been compared, any target may be missing, so all are added.
func (x *copier) inOrder(pending map[string]uint64, compared bool) (names []string) {
	seen := make(map[string]bool, len(pending))
	var visit func(name string)
	visit = func(name string) {
		upToDate := compared && pending[name] == 0
		if seen[name] || upToDate {
			return
		}
		seen[name] = true
		x.steps.Add(1)
		if q, err := x.catalog.router.entries.Describe(name); err == nil {
			for _, target := range targets(&q) {
				visit(target)
			}
		}
		names = append(names, name)
	}
	for _, name := range slices.Sorted(maps.Keys(pending)) {
		visit(name)
	}
	return names
}

// nextCall builds the call for the first n of the names.
func (x *copier) nextCall(names []string) (in copyCall, n int, err error) {
	r := x.catalog.router
	for size := 0; n < min(len(names), pageEntries) && size < pageBytes; n++ {
		name := names[n]
		if name == shardListKey {
			continue
		}
		x.steps.Add(1)
		d, _, err := r.entries.Get(name)
		if errors.Is(err, core.ErrCorrupt) {
			continue // the shard keeps its copy, which may be the only intact one
		}
		if err != nil && err != core.ErrNoQueue {
			return in, 0, err
		}
		change := queueChange{Name: name, Definition: d}
		if t := x.catalog.tombstone(name); t != nil {
			change.Deleted = t.queueID
		}
		if q, err := r.entries.Describe(name); err == nil {
			change.Named = q.Config.InheritedFrom("shards") == "" && slices.Contains(q.Config.Shards.List, x.peer.shard)
		}
		in.Queues = append(in.Queues, change)
		size = size + len(d.Encoded)
	}
	// Read the list last and send it with every call, so that it covers each shard that a catalog entry names.
	in.Shards = r.shards.current()
	return in, n, nil
}

func handleCatalog(h handlers) {
	adoptMethod.handleBlocking(h, serveAdopt)
	inventoryMethod.handleBlocking(h, serveInventory)
	conflictsMethod.handleBlocking(h, serveConflicts)
	checkConflictsMethod.handleBlocking(h, serveCheckConflicts)
	copyMethod.handleBlocking(h, serveCopy)
	catalogCurrentMethod.handleBlocking(h, serveCatalogCurrent)
}

func serveInventory(ctx context.Context, s *inbound, _ *core.Client, after string) (out inventory, err error) {
	if after == "" {
		// The home shard ends its hold after this comparison, so it must get back any policy that it has lost.
		if err := s.syncPolicies(ctx); err != nil {
			return out, err
		}
	}
	entries := s.router.entries
	out.History, _ = s.router.identity.history()
	names, err := entries.Names(ctx, after, 4*pageEntries)
	for _, name := range names {
		// A damaged copy gets the hash of an empty catalog entry. The home shard then sends the queue, and serveCopy
		// reports it.
		d, _, err := entries.Get(name)
		if err != nil && !errmatch.Any(err, core.ErrNoQueue, core.ErrCorrupt) {
			return out, err
		}
		out.Entries = append(out.Entries, inventoryEntry{name, idOf(d), hashEntry(d), d.Copied})
	}
	return out, err
}

func serveCopy(ctx context.Context, s *inbound, _ *core.Client, in copyCall) (out copyResult, err error) {
	r := s.router
	if err := r.shards.merge(ctx, in.Shards); err != nil {
		return out, err
	}
	// A shard that has a catalog entry must be able to tell if the home shard loses it.
	r.identity.record(core.HomeShard, s.origin(), in.History.last())
	defer r.partitions.valid.Store(false)
	out = copyResult{Shards: r.shards.current(), Problems: map[string]string{}}
	for _, change := range in.Queues {
		problem, err := r.catalog.apply(change, in.History, &out)
		if errors.Is(err, core.ErrCorrupt) {
			problem = "its stored settings or message count are unreadable; salvage or restore that shard"
		} else if err != nil {
			return out, err
		}
		if problem != "" {
			out.Problems[change.Name] = problem
		}
	}
	if err := r.identity.save(false); err != nil {
		return out, err
	}
	return out, r.entries.Sync(ctx)
}

// apply changes this shard's copy of a queue. If it has to leave the queue unchanged, it returns the reason. If the copy
// is newer than the catalog, it also adds the copy to out.
func (c *catalog) apply(change queueChange, home history, out *copyResult) (problem string, err error) {
	r := c.router
	next := change.Definition
	own, _, err := r.entries.Get(change.Name)
	if err != nil && err != core.ErrNoQueue {
		return "", err
	}

	// If the home shard's history includes the copy, the catalog is at least as new as the copy.
	lost := !home.includes(own.Copied)
	deleted := idOf(own) == change.Deleted
	if lost && !deleted && own.ModifiedAt > next.ModifiedAt {
		out.Newer = append(out.Newer, own)
		return "shard 0 has lost its definition, and cannot take it back while it has another queue of this name; " +
			"delete that queue", nil
	}

	c.mu.Lock()
	orphan := c.orphans[change.Name]
	c.mu.Unlock()
	defer func() {
		if problem == "" && err == nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			delete(c.orphans, change.Name)
		}
	}()
	if next.Encoded == nil {
		return c.removeCopy(change.Name, own.UID, deleted)
	}

	next.Copied = home.last().point()
	// A client can declare a queue by chance, with settings that discard an orphan's messages. An operator names the shard.
	// That is impossible while the shard is draining, so it then accepts any settings that keep the messages.
	draining := r.shards.state(r.shard) == Draining
	err = c.store(next, func(sameSettings, discardsMore bool) bool {
		if lost {
			return sameSettings
		}
		if own.UID == 0 || idOf(own) == idOf(next) {
			return true
		}
		compatible := !discardsMore && (sameSettings || draining)
		return orphan && (change.Named || compatible)
	})
	if err == nil && lost && own.ModifiedAt != next.ModifiedAt {
		r.log.Warn("queue was changed both before and after shard 0 lost data; using the later settings",
			"queue", change.Name)
	}
	if err != core.ErrQueueExists {
		return "", err
	}

	// The copy was kept. Tell the operator how to resolve the conflict.
	switch {
	case own.Kind != next.Kind:
		return "the catalog has a queue of another kind with this name; empty and delete that queue first", nil
	case lost:
		return "it keeps settings that shard 0 has lost, because the catalog's might discard its messages; " +
			"give the queue the settings that 'broker queue show' prints on that shard and unset those that it marks " +
			"as default, or consume the messages there", nil
	case orphan && draining:
		return "its messages belong to an earlier queue of this name, " +
			"and the new queue's settings might discard them; consume them through that shard's nodes, " +
			"or give the queue the retention, limits and dead-letter settings that 'broker queue show' prints " +
			"on that shard", nil
	}
	return "its messages belong to an earlier queue of this name; " +
		"consume them through that shard's nodes, or empty and delete the new queue first", nil
}

// removeCopy removes this shard's copy of a queue that the catalog lacks. If the copy has to stay, removeCopy records it
// as an orphan and returns the reason.
func (c *catalog) removeCopy(name string, own core.QID, hasTombstone bool) (problem string, err error) {
	r := c.router
	if own == 0 {
		return "", nil // the queue does not exist, or is waiting to be adopted
	}
	// Only a tombstone deletes messages, because a salvaged catalog can lack a queue that nobody has deleted.
	removed, err := r.entries.Remove(name, func(uid core.QID, messages int64) bool {
		return uid == own && (hasTombstone || messages == 0)
	})
	if err != nil || removed {
		return "", err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.orphans[name] = true
	return fmt.Sprintf("the catalog has no such queue; "+
		"run 'broker queue create NAME --shards %d' to receive its messages, "+
		"and then 'broker queue rm NAME' if the queue is no longer needed", r.shard), nil
}

// store is like core.Catalog.Copy, but also replaces an empty queue of another kind.
func (c *catalog) store(d core.CatalogEntry, accept func(sameSettings, discardsMore bool) bool) error {
	entries := c.router.entries
	err := entries.Copy(d, accept)
	if err == core.ErrQueueExists {
		if _, err = entries.Remove(d.Name, func(_ core.QID, messages int64) bool { return messages == 0 }); err == nil {
			err = entries.Copy(d, accept)
		}
	}
	if err != nil {
		return err
	}
	return c.checkStranded(d.Name)
}
