package core

import (
	"slices"
	"sync/atomic"
)

// Provenance records where the settings of a QueueConfig came from. Settings are identified by their keys in the
// configuration file, such as "dead_letter.queue".
//
// Policies never override an explicit setting. Every setting listed in Explicit is explicit. In a stored queue, so is
// any other setting that differs from its default. In a memory queue, only the listed settings are explicit.
type Provenance struct {
	Explicit []string `json:"explicit,omitzero"`
	// Defaults holds the defaults of the frontend that created the queue. If it is nil, DefaultQueueConfig applies.
	Defaults *QueueConfig `json:"defaults,omitzero"`
	// KindPolicy is the pattern of the policy that chose the queue's kind when the queue was created.
	KindPolicy string `json:"kind_policy,omitzero"`
	// Inherited lists the settings that policies currently supply.
	Inherited []InheritedSetting `json:"-"`
}

// InheritedSetting names a setting and the pattern of the policy that supplies its value.
type InheritedSetting struct{ Key, Policy string }

// SetExplicit records that a user chose the given settings, so that no policy overrides them even if they equal their
// defaults.
func (p *Provenance) SetExplicit(keys ...string) {
	all := slices.Concat(p.Explicit, keys)
	slices.Sort(all)
	p.Explicit = slices.Compact(all)
}

// InheritedFrom returns the pattern of the policy that supplies a setting, or "" if no policy does.
func (p *Provenance) InheritedFrom(key string) string {
	for _, s := range p.Inherited {
		if s.Key == key {
			return s.Policy
		}
	}
	return ""
}

// SaveDefaults declares the current values of c to be defaults, which policies may override. A frontend calls it after
// setting its own defaults for a new queue, and before applying the client's settings.
func (c *QueueConfig) SaveDefaults() {
	c.Provenance = Provenance{}
	c.Defaults = new(c.clone())
}

// PolicyTarget describes a queue to Policies.
type PolicyTarget struct {
	Name     string
	Internal bool     // the queue belongs to a session or subscription; see Client.ReservedQueue
	Filters  []string // topic filters that an internal queue is bound to
	// NoDeadLetter means that the queue inherits no dead-letter settings, for example because it holds dead letters.
	NoDeadLetter bool
}

// maxPolicyFilters limits PolicyTarget.Filters, so that the cost of adding a subscription to a session is bounded.
const maxPolicyFilters = 100

// Policies supplies settings to the queues that match a pattern. Its methods run under engine locks, so they must not
// call the engine. They must also not modify the maps and slices inside a QueueConfig.
type Policies interface {
	// ChooseKind may change the kind of a stored queue that is about to be created.
	ChooseKind(q PolicyTarget, cfg *QueueConfig)
	// Apply writes the policies' values into cfg, except for settings that were set on the queue itself. Each setting
	// taken from a policy is added to cfg.Inherited.
	Apply(q PolicyTarget, cfg *QueueConfig)
	// DeadLetterQueues lists the dead-letter queue names that appear in the policies. Placeholders are not expanded.
	DeadLetterQueues() []string
}

// resolver computes a queue's effective configuration by combining the queue's own settings with the policies. The
// result is kept only in memory, so a policy change needs no storage writes and no work for queues that are not loaded.
type resolver struct {
	policies atomic.Pointer[Policies]
	defaults func(*Queue) // Options.QueueDefaults; may be nil
	engine   *Engine
}

// current returns the policies, or nil if there are none.
func (r *resolver) current() Policies { return *r.policies.Load() }

func (r *resolver) target(rec *queueRecord) PolicyTarget {
	return PolicyTarget{Name: rec.Name, Internal: rec.Config.Kind == KindMemory || r.engine.reservedQueue(rec.Name)}
}

// chooseKind lets the policies choose the kind of a new queue.
func (r *resolver) chooseKind(rec *queueRecord, bound []*binding) {
	if p := r.current(); p != nil && rec.Name != scheduleQueue {
		target := r.target(rec)
		target.Filters = policyFilters(bound)
		p.ChooseKind(target, rec.Config)
	}
}

// resolve returns a record whose Config is the effective configuration. It does not modify rec.
func (r *resolver) resolve(rec *queueRecord) *queueRecord {
	rec = rec.withoutPolicies()
	target := r.target(rec)
	if r.defaults != nil && target.Internal && rec.Config.Kind != KindMemory {
		q := Queue{Name: rec.Name, Config: *rec.Config, Creator: rec.Creator}
		r.defaults(&q)
		rec = new(*rec)
		rec.Config = &q.Config
	}
	p := r.current()
	if p == nil || rec.Name == scheduleQueue {
		return rec
	}
	if table := &r.engine.bindings; target.Internal && table.awaitLoaded() == nil {
		table.mu.Lock()
		target.Filters = policyFilters(table.byQueue[rec.ID])
		table.mu.Unlock()
	}
	target.NoDeadLetter = rec.Config.ForDeadLetters
	effective := *rec
	effective.Config = new(*rec.Config)
	p.Apply(target, effective.Config)
	if effective.Config.Redelivery.DeadLetterQueue != rec.Config.Redelivery.DeadLetterQueue && !target.Internal && r.holdsDeadLetters(p, rec) {
		*effective.Config, target.NoDeadLetter = *rec.Config, true
		p.Apply(target, effective.Config)
	}
	if len(effective.Config.Inherited) == 0 && len(effective.Config.Explicit) == len(rec.Config.Explicit) {
		return rec
	}
	effective.own = rec
	return &effective
}

func policyFilters(bound []*binding) (filters []string) {
	for _, b := range bound[:min(len(bound), maxPolicyFilters)] {
		filters = append(filters, b.Filter)
	}
	return filters
}

// bindingsChangedLocked applies the policies to q again after its bindings have changed. This matters only for an
// internal queue, because policies select such a queue by the topic filters of its bindings.
func (r *resolver) bindingsChangedLocked(q *queue) {
	if r.current() != nil && r.target(q.rec).Internal {
		q.applyRecordLocked(q.rec)
	}
}

// SetPolicies replaces the policies, which may be nil, and applies them to all queues.
func (e *Engine) SetPolicies(p Policies) {
	// Taking loadMu waits for any queue that is being loaded with the old policies. Such a queue is then in the
	// catalog, so the loop below updates it too.
	e.loadMu.Lock()
	e.resolver.policies.Store(&p)
	e.loadMu.Unlock()
	for _, q := range e.queues.all() {
		e.resolver.refresh(q)
	}
	e.idle.rescan()
	if r := e.currentRouter(); r != nil {
		r.PoliciesChanged()
	}
}

// refresh applies the current policies to a queue that is loaded in memory.
func (r *resolver) refresh(q *queue) {
	q.mu.Lock()
	if !q.deleted && !q.evicted {
		q.applyRecordLocked(q.rec)
	}
	q.mu.Unlock()
}
