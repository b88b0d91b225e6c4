package core

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// sourceNames lists the sources of a dead-letter queue that c may see; see Client.Sources.
func (e *Engine) sourceNames(ctx context.Context, c *Client, name, after string, max int) ([]string, error) {
	if err := e.readBarrier(ctx); err != nil {
		return nil, err
	}
	return e.storedSourceNames(c, name, after, max)
}

// IsDeadLetterQueue reports whether another queue uses the named one for its dead letters, or has left some in it. Unlike
// [Client.Sources], it does not wait for pending commits.
func (cat Catalog) IsDeadLetterQueue(name string) (bool, error) {
	e := cat.engine
	if err := e.life.CheckServing(); err != nil {
		return false, err
	}
	if _, held := e.queues.holders.names.Load(name); held && cat.HoldsDeadLetters(name) {
		return true, nil
	}
	sources, err := e.storedSourceNames(e.broker, name, "", 1)
	return len(sources) > 0, err
}

// DeadLetterFilter returns a function that approximates IsDeadLetterQueue, and can also accept a few other queues. It takes
// no lock and reads no storage, so the visit function of [Engine.Survey] may call it.
func (cat Catalog) DeadLetterFilter() (func(name string) bool, error) {
	e := cat.engine
	if err := e.life.CheckServing(); err != nil {
		return nil, err
	}
	p := e.resolver.current()
	hasSources := e.sources.Filter()
	holders := slices.Sorted(slices.Values(cat.DeadLetterHolders()))
	return func(name string) bool {
		if _, held := slices.BinarySearch(holders, name); held || hasSources(name) {
			return true
		}
		return p != nil && namesDeadLetterQueue(p, name)
	}, nil
}

// storedSourceNames merges the sources that name the dead-letter queue themselves with those that get it from a policy.
func (e *Engine) storedSourceNames(c *Client, name, after string, max int) ([]string, error) {
	prefix := record.SourcePrefix(name)
	var names []string
	err := e.store.Records(prefix, prefix+after, func(key string, _ []byte) bool {
		if source := key[len(prefix):]; c.check(access.See, source) == nil {
			names = append(names, source)
		}
		return len(names) < max
	})
	inheriting, policyErr := e.resolver.inheritingSources(c, name, after, max)
	names = slices.Compact(slices.Sorted(slices.Values(append(names, inheriting...))))
	return names[:min(len(names), max)], cmp.Or(err, policyErr)
}

// deadLetterNames lists the dead-letter queues that c may see; see Client.DeadLetterQueues.
func (e *Engine) deadLetterNames(ctx context.Context, c *Client, after string, max int) ([]string, error) {
	if err := e.readBarrier(ctx); err != nil {
		return nil, err
	}
	var names []string
	from := ""
	if after != "" {
		from = record.AfterSources(after)
	}
	for len(names) < max {
		name := ""
		err := e.store.Records(record.SourceRecords, from, func(key string, _ []byte) bool {
			name = record.DeadLetterOf(key)
			return false
		})
		if err != nil {
			return names, err
		}
		if name == "" {
			break
		}
		if c.check(access.See, name) == nil {
			names = append(names, name)
		}
		from = record.AfterSources(name) // continue with the next dead-letter queue
	}
	return e.resolver.addDeadLetterQueues(c, names, after, max)
}

// If a queue names its dead-letter queue in its own configuration, a stored record links the two (see
// record.SourceIndex). There is no such record if a policy names the dead-letter queue. The functions below work out those
// links from the policies.

// holdsDeadLetters reports whether a policy or another queue uses the given queue as a dead-letter queue.
func (r *resolver) holdsDeadLetters(p settings.Policies, rec *record.Queue) bool {
	return namesDeadLetterQueue(p, rec.Name) || r.engine.sources.HasSources(rec.Name)
}

// namesDeadLetterQueue reports whether a policy has a dead-letter queue that fits the name.
func namesDeadLetterQueue(p settings.Policies, name string) bool {
	for _, configured := range p.DeadLetterQueues() {
		if _, ok := settings.SourceInName(configured, name); ok {
			return true
		}
	}
	return false
}

// sourcesChanged reapplies the policies to the given dead-letter queues after the source queue starts or stops using
// them. This is needed because a queue inherits different settings while it serves as a dead-letter queue. Call
// sourcesChanged without locks, once the change is durable.
func (r *resolver) sourcesChanged(source string, configured ...string) {
	for _, name := range configured {
		if name == "" || r.current() == nil {
			continue
		}
		if q := r.engine.queues.get(settings.DeadLetterName(name, source)); q != nil {
			r.refresh(q)
		}
	}
}

// inheritingSources lists the queues that use the named dead-letter queue because of a policy. Unlike the result of
// Client.Sources, the list is unsorted and may be longer than max.
func (r *resolver) inheritingSources(c *Client, name, after string, max int) (names []string, err error) {
	p := r.current()
	if p == nil {
		return nil, nil
	}
	visible := func(queue string) bool { return c.check(access.See, queue) == nil }
	// A configured name may contain a placeholder for the source's name, which tells where to search for sources.
	for _, configured := range p.DeadLetterQueues() {
		prefix, ok := settings.SourceInName(configured, name)
		if !ok {
			continue
		}
		if root, _, _ := strings.Cut(prefix, "."); c.ReservedQueue(root + "/") {
			// The source may be an internal queue. The slashes in such a queue's name become dots in the name of its
			// dead-letter queue. Only the text before the first dot is therefore certain to be a prefix of the source's
			// name.
			prefix = root
		}
		limit := len(names) + max
		readErr := c.engine.store.Names(prefix, after, func(source string, qid QID) bool {
			matches := settings.DeadLetterName(configured, source) == name
			if matches && visible(source) && r.inherits(p, source, qid, configured) {
				names = append(names, source)
			}
			return len(names) < limit
		})
		err = cmp.Or(err, readErr)
	}
	return names, err
}

// inherits reports whether the named queue gets a particular dead-letter queue from a policy. The "configured" argument
// is that dead-letter queue's name as written in the policy, with any placeholder unexpanded. inherits does not load
// the queue into memory.
func (r *resolver) inherits(p settings.Policies, name string, qid QID, configured string) bool {
	// First apply the policies to a default configuration with this queue name. That rules out most queues without a
	// storage read.
	if !r.engine.names.reservedQueue(name) {
		probe := settings.DefaultQueueConfig(settings.KindStandard)
		p.Apply(settings.PolicyTarget{Name: name}, &probe)
		if probe.Redelivery.DeadLetterQueue != configured {
			return false
		}
	}
	b, readErr := r.engine.store.QueueRecord(qid)
	rec, err := record.DecodeQueue(b)
	return readErr == nil && err == nil && r.resolve(rec).Config.Redelivery.DeadLetterQueue == configured
}

// addDeadLetterQueues completes one page of results for Client.DeadLetterQueues. It adds each existing queue that is
// configured as a dead-letter queue by a policy.
func (r *resolver) addDeadLetterQueues(c *Client, names []string, after string, max int) (_ []string, err error) {
	p := r.current()
	if p == nil {
		return names, nil
	}
	order := func(a, b string) int { return cmp.Or(len(a)-len(b), strings.Compare(a, b)) }
	for _, configured := range p.DeadLetterQueues() {
		prefix, _, perQueue := strings.Cut(configured, settings.QueuePlaceholder)
		readErr := c.engine.store.Names(prefix, "", func(name string, _ QID) bool {
			i, listed := slices.BinarySearchFunc(names, name, order)
			_, matches := settings.SourceInName(configured, name)
			if matches && !listed && order(name, after) > 0 && c.check(access.See, name) == nil {
				names = slices.Insert(names, i, name)
				names = names[:min(len(names), max)]
			}
			return perQueue // without a placeholder, only the first name can match
		})
		err = cmp.Or(err, readErr)
	}
	return names, err
}
