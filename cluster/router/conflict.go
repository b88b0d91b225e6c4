package router

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/errmatch"
)

// conflicts runs on a home shard that has lost data. It finds the queues that cannot be merged with a lost queue of the
// same name, of which the other shards still have partitions. See ADR 23.
type conflicts struct {
	mu      sync.Mutex
	callers []int              // the shards that have connected in this term; one with another origin may be missing from the peers
	queues  map[string]queueID // the result of the latest check
}

// conflictsCall asks a shard which of the home shard's queues conflict with its copies.
type conflictsCall struct {
	Queues  []queueSummary
	History history // of the home shard
}

type queueSummary struct {
	Name        string
	ID          queueID
	ModifiedAt  int64
	Kind        settings.QueueKind
	Sends       []int
	Settings    []byte // see Router.hashSettings
	HasMessages bool
}

func (c *conflicts) addCaller(shard int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !slices.Contains(c.callers, shard) {
		c.callers = append(c.callers, shard)
	}
}

// checkConflicts returns an error if a confirmation would split a queue. It asks the reachable shards with another origin
// if foreign is set, and otherwise those with this shard's origin. One is enough, because each has a copy of every queue.
// If none responds, a conflict cannot be ruled out, which is an error too.
func (r *Router) checkConflicts(ctx context.Context, foreign bool) error {
	if !r.isHome() {
		k := r.peers.leastBusy(core.HomeShard)
		if k == nil || foreign {
			return nil
		}
		_, err := checkConflictsMethod.callOn(ctx, k, r.broker, none{})
		return err
	}
	queues, err := r.summarizeQueues(ctx)
	if err != nil {
		return err
	}
	c := &r.conflicts
	c.mu.Lock()
	shards := slices.AppendSeq(slices.Clone(c.callers), maps.Keys(r.peers.all()))
	c.mu.Unlock()
	slices.Sort(shards)
	results, errs := inParallel(slices.Compact(shards), func(shard int) (map[string]queueID, error) {
		return r.askForConflicts(ctx, shard, foreign, queues)
	})
	found := map[string]queueID{}
	for i, err := range errs {
		if err != nil {
			return err
		}
		maps.Copy(found, results[i])
	}
	if !slices.ContainsFunc(results, func(asked map[string]queueID) bool { return asked != nil }) {
		return fmt.Errorf("%w: no other shard responds, so the confirmation could split a queue that was created again "+
			"since the loss; first start another shard of this cluster, empty if its data is lost too", ErrState)
	}
	c.mu.Lock()
	c.queues = found
	c.mu.Unlock()
	if len(found) == 0 {
		return nil
	}

	var names []string
	for _, name := range slices.Sorted(maps.Keys(found)) {
		names = append(names, strconv.Quote(name))
	}
	var warning string
	if foreign {
		warning = "If it is the other shard that has the wrong data, resume that shard instead, and delete nothing. "
	}
	return fmt.Errorf("%w: the confirmation would split these queues, which shard 0 and the other shards have with "+
		"different kinds, placements or settings: %s. %sTo resolve the conflict, stop their clients, and correct any "+
		"declarations in configuration files. After a restart or failover, repeat this command first. "+
		"For each queue, run 'broker queue export NAME > FILE' and "+
		"'broker queue rm NAME' on the primary of shard 0; the other shards keep their messages. "+
		"Then resume the shard, and run 'broker queue import NAME FILE' (into a new queue, if the kinds differ)",
		ErrState, strings.Join(names, ", "), warning)
}

// serveCheckConflicts precedes the confirmation of another shard, from which the home shard may take its queues back.
func serveCheckConflicts(ctx context.Context, s *inbound, _ *core.Client, _ none) (none, error) {
	if !s.router.awaitsLostQueues() {
		return none{}, nil
	}
	return none{}, s.router.checkConflicts(ctx, false)
}

// awaitsLostQueues reports whether the home shard has resumed, but has no shard to take its queues back from.
func (r *Router) awaitsLostQueues() bool { return r.identity.recovering() && !r.reachesAnother() }

func (r *Router) summarizeQueues(ctx context.Context) (queues []queueSummary, err error) {
	err = r.catalog.eachName(ctx, func(name string) error {
		d, messages, err := r.entries.Get(name)
		if err != nil {
			return err
		}
		hash, err := r.hashSettings(ctx, name)
		if err != nil {
			return err
		}
		queues = append(queues, queueSummary{name, idOf(d), d.ModifiedAt, d.Kind, d.Placement.Sends, hash, messages > 0})
		return nil
	})
	return queues, err
}

// hashSettings returns a hash of a queue's own settings on this shard, without those from policies.
func (r *Router) hashSettings(ctx context.Context, name string) ([]byte, error) {
	encoded, err := serveSettings(ctx, nil, r.broker.Local(), name)
	sum := sha256.Sum256(encoded)
	return sum[:], err
}

// borrowLink returns a link to a shard of any origin, suspended or not. The caller must call release unless it fails.
func (r *Router) borrowLink(shard int) (k *conn, release func(), err error) {
	p := r.peers.all()[shard]
	if p == nil {
		p = newPeer(r, shard)
	}
	p.dialing <- struct{}{}
	if k = cmp.Or(p.current.Load(), p.suspended.Load()); k != nil {
		<-p.dialing
		return k, func() {}, nil
	}
	if k, err = p.dial(); err != nil {
		<-p.dialing
		return nil, nil, err
	}
	return k, func() {
		k.link.Close()
		<-p.dialing
	}, nil
}

// askForConflicts returns a nil map if the shard is down, or does not have the wanted origin.
func (r *Router) askForConflicts(
	ctx context.Context, shard int, foreign bool, queues []queueSummary,
) (map[string]queueID, error) {
	k, release, err := r.borrowLink(shard)
	if err != nil {
		return nil, ctx.Err() // another shard may respond instead
	}
	defer release()
	if r.foreign(k.hello.Origin) != foreign {
		return nil, nil
	}
	own, _ := r.identity.history()
	found := map[string]queueID{}
	for page := range slices.Chunk(queues, pageEntries) {
		more, err := conflictsMethod.callOn(ctx, k, r.broker, conflictsCall{page, own})
		if err != nil {
			return nil, fmt.Errorf("compare the queues with those of shard %d: %w", shard, err)
		}
		maps.Copy(found, more)
	}
	return found, nil
}

// serveConflicts is also served to another origin, so it changes nothing and returns only what the caller has sent.
func serveConflicts(ctx context.Context, s *inbound, _ *core.Client, in conflictsCall) (map[string]queueID, error) {
	found := map[string]queueID{}
	for _, q := range in.Queues {
		conflict, err := s.router.conflictsWith(ctx, q, in.History)
		if err != nil && !errmatch.Any(err, core.ErrNoQueue, core.ErrCorrupt) {
			return nil, err
		}
		if conflict {
			found[q.Name] = q.ID
		}
	}
	return found, nil
}

// conflictsWith reports whether this shard's copy is of a lost queue that cannot be merged with the home shard's. An empty
// partition counts too, because it can get messages at any time.
func (r *Router) conflictsWith(ctx context.Context, q queueSummary, home history) (bool, error) {
	own, _, err := r.entries.Get(q.Name)
	if err != nil || home.includes(own.Copied) || idOf(own) == q.ID || own.Placement.HomeOnly() {
		return false, err
	}
	movesGroups := own.Kind == settings.KindFIFO && !slices.Equal(own.Placement.Sends, q.Sends)
	incompatible := own.Kind != q.Kind || movesGroups
	if own.ModifiedAt > q.ModifiedAt { // the home shard takes the copy back
		return incompatible && q.HasMessages, nil
	}
	hash, err := r.hashSettings(ctx, q.Name)
	if err != nil {
		return false, err
	}
	return incompatible || !bytes.Equal(hash, q.Settings), nil
}

// resolvesConflict reports whether the client is an operator and the queue prevents a confirmation. The client may then
// read and delete the queue on this shard alone, even while the shard is suspended.
func (r *Router) resolvesConflict(c *core.Client, name string) bool {
	if !c.Principal().Operator {
		return false
	}
	r.conflicts.mu.Lock()
	id, found := r.conflicts.queues[name]
	r.conflicts.mu.Unlock()
	if !found {
		return false
	}
	d, _, err := r.entries.Get(name)
	if err != nil || idOf(d) != id {
		return false
	}
	// The conflict may have ended since the check, if it was the other shard that had the wrong data.
	ours := func(shard int) bool { return shard != r.shard && !r.refuses(shard) }
	return r.Suspended() != nil || r.awaitsLostQueues() || !slices.ContainsFunc(d.Placement.Partitions, ours)
}
