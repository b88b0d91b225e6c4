package configs

import (
	"fmt"
	"slices"
	"strings"
)

// Policy supplies settings to the queues and topic subscriptions that match a pattern.
type Policy struct {
	PolicyName string   `yaml:"name" doc:"Identifies the policy in the cluster and in the admin API. The default is the value of match, followed by @ and apply_to if that is set."`
	Match      string   `yaml:"match" required:"true" doc:"A name, a pattern for queues such as orders.*.eu, orders.> or orders-*, or a topic filter such as sensors/+/up or sensors/#. A lone > or # matches everything."`
	ApplyTo    []string `yaml:"apply_to" oneof:"all|queues|standard|auto-created|topics|durable|non-durable|temporary" doc:"Restricts the policy to some of: queues, standard (queues that are not FIFO), auto-created (queues that were created on first use), topics (all topic subscriptions), durable or non-durable (subscriptions), temporary (queues). The default is all."`
	Queue      `yaml:",inline"`
}

// PolicyNames returns the name of each policy. A default name that is already taken gets a suffix such as ~2.
func PolicyNames(list []Policy) []string {
	names := make([]string, len(list))
	taken := map[string]bool{}
	for i, p := range list {
		names[i] = p.PolicyName
		taken[p.PolicyName] = true
	}
	for i, p := range list {
		if p.PolicyName != "" {
			continue
		}
		base := p.Match
		if len(p.ApplyTo) > 0 {
			base += "@" + strings.Join(slices.Sorted(slices.Values(p.ApplyTo)), ",")
		}
		names[i] = base
		for n := 2; taken[names[i]]; n++ {
			names[i] = fmt.Sprintf("%s~%d", base, n)
		}
		taken[names[i]] = true
	}
	return names
}

const maxPolicies = 1000

// policies validates the queue settings in each policy. The patterns that select a policy's queues are validated
// elsewhere, in package queuesettings.
func (k *checker) policies(c Config, queues map[string]Queue) {
	list := c.Policies
	if len(list) > maxPolicies {
		k.fail("policies", "%d policies exceed the limit of %d", len(list), maxPolicies)
		return
	}
	named := map[string]bool{}
	for i, p := range list {
		key := itemKey("policies", i)
		if p.PolicyName != "" && named[p.PolicyName] {
			k.fail(key+".name", "another policy is named %q", p.PolicyName)
		}
		named[p.PolicyName] = true
		k.queue(c, key, p.Queue)
		k.forwarding(key, p.Queue, queues)
		if p.FIFO != nil && *p.FIFO && p.Priority != nil && *p.Priority {
			k.fail(key+".priority", "a FIFO queue cannot have priorities")
		}
		if _, set := k.origins[key+".dead_letter.queue"]; set && p.DeadLetter.Queue == "" {
			k.fail(key+".dead_letter.queue", "an empty name does not turn off dead-lettering; to exempt queues, "+
				"remove this setting and narrow match or apply_to in the policies that set dead_letter")
		}
		if p.DeadLetter.Queue == queuePlaceholder {
			k.fail(key+".dead_letter.queue", "a queue cannot be its own dead-letter queue")
		}
	}
}
