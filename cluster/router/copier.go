package router

import (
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
)

// shardListKey is the name that a copier marks when the list of shards has changed. No queue has this name, and it sorts
// first.
const shardListKey = ""

// maxPendingCopies limits the names that a copier remembers while its shard is down.
const maxPendingCopies = 1 << 16

// inventoryEntry describes a shard's copy of one definition, so that the home shard can tell whether it is current.
type inventoryEntry struct {
	Name string
	Hash []byte
}

func hashDefinition(d core.Definition) []byte {
	sum := sha256.Sum256(d.Encoded)
	return sum[:16]
}

// copyCall carries changes to the catalog, in the order in which to apply them. The result names the queues that the
// shard has left unchanged, each with the reason.
type copyCall struct {
	Shards map[int]State // empty if unchanged
	Queues []queueChange
}

type queueChange struct {
	Name    string
	Encoded []byte   // empty if the catalog has no such queue
	Deleted core.QID // UID of the queue, if it has a tombstone
}

// copier runs on the home shard, and keeps one other shard's copy of the catalog current.
type copier struct {
	catalog *catalog
	peer    *peer
	wake    chan struct{} // capacity 1
	steps   atomic.Uint64 // rises while definitions are being compared, sorted or copied
	failing atomic.Int32  // number of steps that are being repeated after an error

	mu       sync.Mutex        // taken under engine locks
	pending  map[string]uint64 // names that the shard has not confirmed, each with the number of its latest change
	changes  uint64            // number of the latest change
	compared bool              // every difference between the shard's copy and the catalog is in pending
	overflow bool              // pending is incomplete
	problems map[string]string // see copyCall

	// everCompared is set by the first comparison in this term. From then on, pending also covers the changes that the
	// shard has missed in earlier terms.
	everCompared bool
}

func newCopier(c *catalog, p *peer) *copier {
	x := &copier{catalog: c, peer: p, wake: make(chan struct{}, 1), pending: map[string]uint64{}, problems: map[string]string{}}
	x.mark(c.deletedNames()...)
	return x
}

// mark records that definitions have changed.
func (x *copier) mark(names ...string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.markLocked(names)
}

// markIfNeverCompared marks a definition if the shard may have missed a change to it in an earlier term.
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
	select {
	case x.wake <- struct{}{}:
	default:
	}
}

// confirmed reports whether the shard has every change to a definition that was made in this term.
func (x *copier) confirmed(name string) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return !x.overflow && x.pending[name] == 0
}

// has reports whether the shard's copy of a definition is known to be current. Unlike confirmed, it returns false until
// the shard's copy has been compared with the catalog over the current link.
func (x *copier) has(name string) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.compared && x.pending[name] == 0
}

// current is like has, for all definitions.
func (x *copier) current() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.compared && len(x.pending) == 0
}

// await waits until the condition holds. For a required shard, it gives up once the copier has made no progress for
// Options.Patience. For any other shard, it waits at most that long in total, and only while the shard is usable.
func (x *copier) await(ctx context.Context, required bool, condition func() bool) error {
	r := x.catalog.router
	steps, deadline := x.steps.Load(), time.Now().Add(r.options.Patience)
	for {
		progress, changed := x.catalog.progress.wait(), r.peers.changed.wait()
		if condition() {
			return nil
		}
		if now := x.steps.Load(); required && now != steps && x.failing.Load() == 0 {
			steps, deadline = now, time.Now().Add(r.options.Patience)
		}
		wait := min(time.Until(deadline), r.peers.patienceLeft(x.peer.shard))
		if wait <= 0 || !required && x.peer.usable.Load() == nil {
			return unavailable(x.peer.shard)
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

// awaitSynced waits until the shard has the named definitions as they are now. With no names, it waits for all.
func (x *copier) awaitSynced(ctx context.Context, names ...string) error {
	if len(names) > 0 {
		x.mark(names...)
		return x.await(ctx, true, func() bool { return !slices.ContainsFunc(names, func(name string) bool { return !x.confirmed(name) }) })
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
	for open := true; open; {
		x.retry(k, x.copyPending)
		select {
		case <-x.wake:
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
		select {
		case <-time.After(retryInterval):
		case <-k.link.Done():
			return
		}
	}
}

// compare marks every definition that differs between the catalog and the shard's copy.
func (x *copier) compare(k *conn) error {
	r := x.catalog.router
	copies := map[string]string{}
	for after := ""; ; {
		entries, err := inventoryMethod.callOn(r.ctx, k, r.broker, after)
		if err != nil {
			return err
		}
		if len(entries) == 0 {
			break
		}
		x.steps.Add(1)
		for _, e := range entries {
			copies[e.Name], after = string(e.Hash), e.Name
		}
	}
	differing := []string{shardListKey}
	err := x.catalog.eachName(r.ctx, func(name string) error {
		if err := k.link.Err(); err != nil {
			return err // do not delay the next link
		}
		x.steps.Add(1)
		d, _, err := r.definitions.Get(name)
		if err == nil {
			if copies[name] != string(hashDefinition(d)) {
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
	x.overflow = false // markLocked sets it again if the link has just ended and too many definitions differ
	x.markLocked(slices.AppendSeq(differing, maps.Keys(copies)))
	x.compared, x.everCompared = !x.overflow, true
	clear(x.problems)
	return nil
}

// copyPending sends the marked definitions.
func (x *copier) copyPending(k *conn) error {
	r := x.catalog.router
	x.mu.Lock()
	pending, compared := maps.Clone(x.pending), x.compared
	x.mu.Unlock()
	for names := x.inOrder(pending, compared); len(names) > 0; {
		in, n, err := x.nextCall(names)
		if err != nil {
			return err
		}
		// Send only what is durable, and only while this node is the primary.
		if err := errors.Join(r.definitions.Sync(r.ctx), r.broker.ConfirmPrimary()); err != nil {
			return err
		}
		problems, err := copyMethod.callOn(r.ctx, k, r.broker, in)
		if err != nil {
			return err
		}
		x.mu.Lock()
		for _, name := range names[:n] {
			delete(x.problems, name)
			if x.pending[name] == pending[name] { // otherwise the definition has changed again
				delete(x.pending, name)
			}
		}
		maps.Copy(x.problems, problems)
		x.mu.Unlock()
		x.catalog.schedule(func() {}) // wakes maintain, which may now be able to remove a tombstone
		x.catalog.progress.broadcast()
		names = names[n:]
	}
	return nil
}

// inOrder sorts the pending names so that each queue follows its targets. Forwarding would skip a missing target,
// and lose its copy of the message. Until the shard's copy has been compared, any target may be missing, so all are added.
func (x *copier) inOrder(pending map[string]uint64, compared bool) (names []string) {
	seen := make(map[string]bool, len(pending))
	var visit func(name string)
	visit = func(name string) {
		if seen[name] || compared && pending[name] == 0 {
			return
		}
		seen[name] = true
		x.steps.Add(1)
		if q, err := x.catalog.router.definitions.Describe(name); err == nil {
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
		d, _, err := r.definitions.Get(name)
		if errors.Is(err, core.ErrCorrupt) {
			continue // the shard keeps its copy, which may be the only intact one
		}
		if err != nil && err != core.ErrNoQueue {
			return in, 0, err
		}
		change := queueChange{Name: name, Encoded: d.Encoded}
		if t := x.catalog.tombstone(name); t != nil {
			change.Deleted = t.UID
		}
		in.Queues, size = append(in.Queues, change), size+len(d.Encoded)
	}
	// Read the list last and send it with every call, so that it covers each shard that a definition names.
	in.Shards = r.shards.current()
	return in, n, nil
}

func handleCatalog(h handlers) {
	adoptMethod.handleBlocking(h, serveAdopt)
	inventoryMethod.handleBlocking(h, serveInventory)
	copyMethod.handleBlocking(h, serveCopy)
}

func serveInventory(ctx context.Context, s *inbound, _ *core.Client, after string) (entries []inventoryEntry, err error) {
	definitions := s.router.definitions
	names, err := definitions.Names(ctx, after, 4*pageEntries)
	for _, name := range names {
		// A damaged copy gets the hash of an empty definition. The home shard then sends the queue, and serveCopy reports it.
		d, _, err := definitions.Get(name)
		if err != nil && !errmatch.Any(err, core.ErrNoQueue, core.ErrCorrupt) {
			return nil, err
		}
		entries = append(entries, inventoryEntry{name, hashDefinition(d)})
	}
	return entries, err
}

func serveCopy(ctx context.Context, s *inbound, _ *core.Client, in copyCall) (map[string]string, error) {
	r := s.router
	err := r.shards.update(ctx, func(states map[int]State) error {
		if len(in.Shards) > 0 {
			clear(states)
			maps.Copy(states, in.Shards)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	defer r.partitions.valid.Store(false)
	problems := map[string]string{}
	for _, change := range in.Queues {
		problem, err := r.catalog.apply(change)
		if errors.Is(err, core.ErrCorrupt) {
			problem = "its stored settings or message count are unreadable; salvage or restore that shard"
		} else if err != nil {
			return nil, err
		}
		if problem != "" {
			r.log.Warn("partition differs from the catalog; keeping it", "queue", change.Name, "reason", problem)
			problems[change.Name] = problem
		}
	}
	return problems, r.definitions.Sync(ctx)
}

// apply changes this shard's copy of a queue. If it has to leave the queue unchanged, it returns the reason.
func (c *catalog) apply(change queueChange) (problem string, err error) {
	r := c.router
	if len(change.Encoded) > 0 {
		err := r.definitions.Copy(change.Encoded)
		if errors.Is(err, core.ErrQueueExists) {
			// The shard has an earlier queue of another kind, whose deletion it has missed.
			var removed bool
			removed, err = r.definitions.Remove(change.Name, func(_ core.QID, messages int64) bool { return messages == 0 })
			if err == nil && !removed {
				return "the catalog has a queue of another kind with this name; empty and delete that queue first", nil
			}
			if err == nil {
				err = r.definitions.Copy(change.Encoded)
			}
		}
		if err != nil {
			return "", err
		}
		return "", c.checkStranded(change.Name)
	}
	d, _, err := r.definitions.Get(change.Name)
	if err == core.ErrNoQueue || err == nil && d.UID == 0 {
		return "", nil // a queue without a UID is waiting to be adopted
	}
	if err != nil {
		return "", err
	}
	// A partition is deleted only by a tombstone. If the catalog merely lacks it, the home shard may have been restored
	// from a backup.
	isPartition := slices.Contains(d.Placement.Partitions, r.shard)
	removed, err := r.definitions.Remove(change.Name, func(uid core.QID, messages int64) bool {
		return uid <= change.Deleted || !isPartition && messages == 0
	})
	if err == nil && !removed {
		problem = fmt.Sprintf("the catalog has no such queue; run 'broker queue create NAME --shards %d' to receive its messages, "+
			"and then 'broker queue rm NAME' if the queue is no longer needed", r.shard)
	}
	return problem, err
}
