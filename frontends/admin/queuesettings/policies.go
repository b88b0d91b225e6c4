package queuesettings

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/settings"
)

// policySet implements settings.Policies. It is immutable.
type policySet struct {
	list        []*policy
	deadLetters []string
	standard    settings.QueueConfig // the defaults of a standard queue, kept here to save an allocation in Apply
	// byPrefix indexes the policies by literal prefix, which is the part of a pattern before its first wildcard. So
	// that one lookup finds every candidate, each entry also includes the policies with shorter prefixes. For example,
	// the entry for "a.b" lists the policies whose prefix is "a.b", "a" or "", in order.
	byPrefix map[string][]*policy
}

// policy is a compiled configs.Policy.
type policy struct {
	configs.Policy
	pattern matcher
	fields  []field              // the settings that the policy sets, except fifo and priority
	values  settings.QueueConfig // the policy's value for each setting in policy.fields
}

// inherited records that p supplies a setting.
func (p *policy) inherited(key string) settings.InheritedSetting {
	return settings.InheritedSetting{Key: key, Policy: p.Match, PolicyName: p.PolicyName}
}

// CompilePolicies validates a list of policies and prepares it for the engine. It returns nil for an empty list. Each
// error starts with a configuration key, such as "policies[0].match".
func CompilePolicies(list []configs.Policy, setAttributes AttributeSetter) (settings.Policies, error) {
	if len(list) == 0 {
		return nil, nil
	}
	set := &policySet{standard: settings.DefaultQueueConfig(settings.KindStandard)}
	var errs []error
	check := func(i int, key string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("policies[%d]%s: %w", i, key, err))
		}
	}
	names := configs.PolicyNames(list)
	for i, declared := range list {
		declared.PolicyName = names[i]
		pattern, err := parseMatch(declared)
		if declared.Match != "" { // package configs reports a missing pattern
			check(i, ".match", err)
		}
		// p.values holds the policy's values in the form of a queue configuration. Use the configuration of a FIFO
		// queue, because only that kind of queue accepts every SQS attribute.
		p := &policy{Policy: declared, pattern: pattern, values: settings.DefaultQueueConfig(settings.KindFIFO)}
		declared.FIFO = nil
		declared.Priority = nil
		settings := Declared(declared.Queue)
		p.fields = slices.DeleteFunc(locateFields(), func(f field) bool { return settings[f.key] == nil })
		check(i, ".sqs_attributes", settings.Apply(&p.values, setAttributes))
		check(i, "", p.values.Forwarding.Check(""))
		check(i, ".apply_to", p.checkScope())
		set.list = append(set.list, p)
		if name := p.DeadLetter.Queue; name != "" && !slices.Contains(set.deadLetters, name) {
			set.deadLetters = append(set.deadLetters, name)
		}
	}
	for i, p := range set.list {
		check(i, ".dead_letter", set.checkDeadLetter(p))
	}
	set.byPrefix = indexByPrefix(set.list)
	return set, errors.Join(errs...)
}

func indexByPrefix(list []*policy) map[string][]*policy {
	index := map[string][]*policy{}
	for _, p := range list {
		index[p.pattern.LiteralPrefix()] = nil
	}
	for _, p := range list {
		prefix := p.pattern.LiteralPrefix()
		for key := range index {
			if strings.HasPrefix(key, prefix) {
				index[key] = append(index[key], p)
			}
		}
	}
	return index
}

// candidates returns the policies that may match a queue, in order. It looks up the longest indexed prefix of the name.
func (s *policySet) candidates(q *settings.PolicyTarget) []*policy {
	// The byPrefix index works on queue names. An internal queue can also match a policy by its topic filter, so every
	// policy is a candidate.
	if q.Internal {
		return s.list
	}
	for end := len(q.Name); end > 0; end-- {
		if end == len(q.Name) || q.Name[end] == '.' || q.Name[end] == '/' {
			if list, ok := s.byPrefix[q.Name[:end]]; ok {
				return list
			}
		}
	}
	return s.byPrefix[""]
}

// checkScope rejects a setting that cannot take effect because of the policy's apply_to list. For example, fifo has no
// effect in a policy that applies only to topics.
func (p *policy) checkScope() error {
	for _, key := range slices.Sorted(maps.Keys(Declared(p.Queue))) {
		switch section, _, _ := strings.Cut(key, "."); section {
		case "fifo", "content_dedup", "dedup_scope":
			if !p.appliesTo("queues", "auto-created") {
				return fmt.Errorf("%s applies only to queues; list \"queues\" in apply_to", key)
			}
		case "copy_to", "forward_to", "publish_topic", "shards":
			if !p.appliesTo("queues", "standard", "auto-created") {
				return fmt.Errorf("%s applies only to queues", key)
			}
		case "overflow":
			if p.Overflow == "close" && !p.appliesTo("topics", "non-durable", "temporary") {
				return errors.New("overflow: close applies only to non-durable subscriptions and temporary queues")
			}
		case "priority", "delay", "delivery_records", "dead_letter", "delivery_rate":
			if !p.appliesTo("queues", "standard", "auto-created", "topics", "durable") {
				return fmt.Errorf("%s applies only to queues and durable subscriptions", key)
			}
		}
	}
	return nil
}

func (s *policySet) checkDeadLetter(p *policy) error {
	name := p.DeadLetter.Queue
	literal := strings.Replace(name, settings.QueuePlaceholder, "", 1)
	if len(name) > settings.MaxQueueNameBytes || strings.ContainsAny(literal, "{}") {
		return fmt.Errorf("invalid queue %.100q: use at most %d bytes and no placeholder other than one %s",
			name, settings.MaxQueueNameBytes, settings.QueuePlaceholder)
	}
	hasQueue := false
	hasLimit := false
	for _, other := range s.list {
		if other.pattern.Overlaps(p.pattern.Pattern) {
			hasQueue = hasQueue || other.DeadLetter.Queue != ""
			hasLimit = hasLimit || other.values.Redelivery.MaxReceives > 0
		}
	}
	lacksLimit := p.DeadLetter.Queue != "" && !hasLimit
	lacksQueue := p.values.Redelivery.MaxReceives > 0 && !hasQueue
	if lacksLimit || lacksQueue {
		return errors.New("set both queue and max_receives, here or in another policy for the same destinations")
	}
	return nil
}

func (p *policy) appliesTo(scopes ...string) bool {
	return len(p.ApplyTo) == 0 ||
		slices.ContainsFunc(p.ApplyTo, func(s string) bool { return s == "all" || slices.Contains(scopes, s) })
}

func (p *policy) matches(q *settings.PolicyTarget, c *settings.QueueConfig) bool {
	if !q.Internal {
		if !p.pattern.matchesQueue(q.Name) {
			return false
		}
		asStandard := c.Kind != settings.KindFIFO && p.appliesTo("standard")
		asAutoCreated := c.AutoCreated && p.appliesTo("auto-created")
		return p.appliesTo("queues") || asStandard || asAutoCreated
	}
	switch {
	case !p.pattern.matchesInternal(q.Name) && !slices.ContainsFunc(q.Filters, p.pattern.CoversFilter):
		return false
	case c.Kind != settings.KindMemory:
		return p.appliesTo("topics", "durable")
	case len(q.Filters) > 0:
		return p.appliesTo("topics", "non-durable")
	}
	return p.appliesTo("temporary")
}

// DeadLetterQueues implements settings.Policies.
func (s *policySet) DeadLetterQueues() []string { return s.deadLetters }

// ChooseKind implements settings.Policies.
func (s *policySet) ChooseKind(q settings.PolicyTarget, c *settings.QueueConfig) {
	// Some queues have a fixed kind that policies must not change:
	//   - A dead-letter queue may be FIFO only if its source queue is FIFO.
	//   - A session's internal queue must not become a priority queue, because the session relies on message order.
	fifoDecided := q.Internal || c.ForDeadLetters || slices.Contains(c.Explicit, "fifo")
	priorityDecided := c.InOrder || slices.Contains(c.Explicit, "priority")
	for _, p := range s.candidates(&q) {
		switch {
		case c.Kind != settings.KindStandard || !p.matches(&q, c):
		case !fifoDecided && p.FIFO != nil && *p.FIFO:
			c.Kind = settings.KindFIFO
			c.KindPolicy = p.Match
			c.DeliveryRecords = settings.DeliveryRecordsSync
			if c.Defaults != nil {
				c.Defaults = new(*c.Defaults)
				c.Defaults.DeliveryRecords = c.DeliveryRecords
			}
		case !priorityDecided && p.Priority != nil && *p.Priority:
			c.Kind = settings.KindPriority
			c.KindPolicy = p.Match
		default:
			fifoDecided = fifoDecided || p.FIFO != nil
			priorityDecided = priorityDecided || p.Priority != nil
		}
	}
}

// Apply implements settings.Policies.
func (s *policySet) Apply(q settings.PolicyTarget, c *settings.QueueConfig) {
	own := *c
	defaults := &s.standard
	if c.Defaults != nil || c.Kind != settings.KindStandard {
		defaults = defaultsOf(c)
	}

	// Preallocated on the stack to avoid a heap allocation.
	supplied := settings.Provenance{Inherited: make([]settings.InheritedSetting, 0, 16)}
	for _, p := range s.candidates(&q) {
		if !p.matches(&q, c) {
			continue
		}
		for _, f := range p.fields {
			if supplied.InheritedFrom(f.key) != "" {
				continue // an earlier policy takes precedence
			}
			inheritable := f.key == "sqs_attributes" || !f.isExplicit(c, defaults) // attributes are merged
			if inheritable && !s.skipsLimit(p, f.key, &q, c) && p.supply(f, &q, c) {
				supplied.Inherited = append(supplied.Inherited, p.inherited(f.key))
			}
		}
	}
	c.Inherited = append(c.Inherited, supplied.Inherited...)
	if c.Kind == settings.KindMemory {
		s.capBuffer(&q, c, "max_messages", func(c *settings.QueueConfig) *int64 { return &c.MaxMessages })
		s.capBuffer(&q, c, "max_size", func(c *settings.QueueConfig) *int64 { return &c.MaxBytes })
	}

	// Dead-lettering needs both a dead-letter queue and max_receives; max_receives alone would discard messages. If the
	// policies supplied dead-letter settings but one of these two is still missing, undo their changes. Then apply the
	// policies again, this time ignoring their dead-letter settings.
	incomplete := c.Redelivery.DeadLetterQueue == "" || c.Redelivery.MaxReceives == 0
	if incomplete &&
		slices.ContainsFunc(c.Inherited, func(s settings.InheritedSetting) bool { return isDeadLetterKey(s.Key) }) {
		*c = own
		q.NoDeadLetter = true
		s.Apply(q, c)
	}
}

// capBuffer lowers a limit of a memory queue to that of the first matching policy that sets it. A subscriber can
// therefore ask for a smaller buffer than the operator allows, but not for a larger one.
func (s *policySet) capBuffer(
	q *settings.PolicyTarget, c *settings.QueueConfig, key string, limit func(*settings.QueueConfig) *int64,
) {
	for _, p := range s.list {
		allowed := *limit(&p.values)
		if allowed == 0 || !p.matches(q, c) {
			continue
		}
		if allowed < *limit(c) {
			*limit(c) = allowed
			c.Inherited = append(c.Inherited, p.inherited(key))
		}
		return
	}
}

func isDeadLetterKey(key string) bool { return strings.HasPrefix(key, "dead_letter.") }

// supply copies the policy's value for one setting to c. If the setting does not apply to the queue, such as
// content_dedup on a standard queue, it returns false and leaves c unchanged.
func (p *policy) supply(f field, q *settings.PolicyTarget, c *settings.QueueConfig) (suits bool) {
	value := f.in(&p.values)
	stored := c.Kind != settings.KindMemory
	switch f.key {
	case "content_dedup", "dedup_scope":
		suits = c.Kind == settings.KindFIFO
	case "delivery_records":
		suits = stored && c.Kind != settings.KindFIFO
	case "delay":
		suits = stored
	case "overflow":
		suits = !stored || p.values.Overflow != settings.OverflowClose
	case "shards":
		suits = stored && !q.Internal
	case "max_messages", "max_size":
		// A value of zero means no limit. A memory queue must have a limit, so zero applies only to stored queues.
		suits = stored || !value.IsZero()
	case "copy_to", "forward_to", "publish_topic":
		before := c.Forwarding
		f.in(c).Set(value)
		c.Forwarding.CopyTo = slices.DeleteFunc(slices.Clone(c.Forwarding.CopyTo),
			func(to string) bool { return to == q.Name })
		suits = !q.Internal && c.Forwarding.Check(q.Name) == nil
		if !suits {
			c.Forwarding = before
		}
		return suits
	case "sqs_attributes":
		return p.mergeAttributes(c)
	default:
		canDeadLetter := stored && !q.NoDeadLetter
		suits = !isDeadLetterKey(f.key) || canDeadLetter
	}
	if suits {
		f.in(c).Set(value)
	}
	return suits
}

// mergeAttributes adds the policy's SQS attributes that c lacks, and reports whether there were any. Frontends keep
// their own data in the same map, so the policy's map cannot replace it.
func (p *policy) mergeAttributes(c *settings.QueueConfig) bool {
	merged := maps.Collect(maps.All(p.values.Attributes))
	maps.Copy(merged, c.Attributes)
	for _, name := range slices.Sorted(maps.Keys(merged)) {
		if _, own := c.Attributes[name]; !own {
			c.Inherited = append(c.Inherited, p.inherited(attributeKey(name)))
		}
	}
	added := len(merged) > len(c.Attributes)
	if added {
		c.Attributes = merged
	}
	return added
}
