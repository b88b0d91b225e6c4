package settings

import "slices"

// Provenance records where the settings of a QueueConfig came from. Settings are identified by their keys in the
// configuration file, such as "dead_letter.queue". Explicit is persisted, and lists "forward_to" as "move_to".
//
// Policies never override an explicit setting. Every setting listed in Explicit is explicit. In a stored queue, so is
// any other setting that differs from its default. In a memory queue, only the listed settings are explicit.
type Provenance struct {
	Explicit []string `json:"explicit,omitzero"`
	// Defaults holds the defaults of the frontend that created the queue. If it is nil, DefaultQueueConfig applies.
	// The size limits of a memory queue can exceed those in Defaults only as far as a policy allows.
	Defaults *QueueConfig `json:"defaults,omitzero"`
	// KindPolicy is the pattern of the policy that chose the queue's kind when the queue was created.
	KindPolicy string `json:"kind_policy,omitzero"`
	// Inherited lists the settings that policies currently supply.
	Inherited []InheritedSetting `json:"-"`
}

// InheritedSetting names a setting, and the pattern and name of the policy that supplies its value.
type InheritedSetting struct{ Key, Policy, PolicyName string }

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
// setting its own defaults for a new queue, and before applying the client's settings. It first calls FillDefaults.
func (c *QueueConfig) SaveDefaults() {
	c.FillDefaults()
	c.Provenance = Provenance{}
	c.Defaults = new(c.Clone())
}

// PolicyTarget describes a queue to Policies.
type PolicyTarget struct {
	Name     string
	Internal bool     // the queue belongs to a session or subscription; see core.Client.ReservedQueue
	Filters  []string // topic filters that an internal queue is bound to
	// NoDeadLetter means that the queue inherits no dead-letter settings, for example because it holds dead letters.
	NoDeadLetter bool
}

// A PolicyExplainer is an optional interface of [Policies].
type PolicyExplainer interface {
	// Skipped returns a sentence for each setting that a matching policy has but does not supply to the queue, if an
	// operator could expect it to. The configuration is a result of Apply.
	Skipped(q PolicyTarget, cfg *QueueConfig) []string
}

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
