package node

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// maxConcurrentCreates limits how many queues or bindings are created at once. Creating them concurrently is faster,
// because one fsync then covers several of them.
const maxConcurrentCreates = 64

// targetsFirst divides the queues into groups, so that each queue follows its dead-letter queue and the targets of its
// forwarding rules. The last group holds the queues that depend on a cycle.
//
// The order matters in a sharded cluster. A queue's shards are checked only against targets that exist. Other shards
// also use a queue as soon as it exists, and would skip its forwarding rule for a missing target.
func targetsFirst(queues []configs.Queue) (groups [][]configs.Queue) {
	for len(queues) > 0 {
		missing := make(map[string]bool, len(queues))
		for _, q := range queues {
			missing[q.Name] = true
		}
		var ready, later []configs.Queue
		for _, q := range queues {
			targets := append([]string{settings.DeadLetterName(q.DeadLetter.Queue, q.Name), q.ForwardTo}, q.CopyTo...)
			if slices.ContainsFunc(targets, func(name string) bool { return missing[name] }) {
				later = append(later, q)
			} else {
				ready = append(ready, q)
			}
		}
		if ready == nil {
			return append(groups, later)
		}
		groups = append(groups, ready)
		queues = later
	}
	return groups
}

// concurrently calls f(i) for each i from 0 to n-1 and returns the joined errors. At most maxConcurrentCreates calls
// run at once.
func concurrently(n int, f func(i int) error) error {
	errs := make([]error, n)
	slots := make(chan struct{}, maxConcurrentCreates)
	var running sync.WaitGroup
	for i := range n {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			errs[i] = f(i)
		})
	}
	running.Wait()
	return errors.Join(errs...)
}

// checkQueues validates the parts of c that package configs cannot: queue attributes, forwarding rules, topic
// filters and selectors.
func checkQueues(c configs.Config, policy plugins.QueuePolicy) error {
	var errs []error
	byName := make(map[string]*settings.QueueConfig, len(c.Queues))
	for _, q := range c.Queues {
		// Clear fifo and priority. Package configs validates these two settings, so their errors would be reported
		// twice.
		q.FIFO = nil
		q.Priority = nil
		cfg, err := queuesettings.Declared(q).NewConfig(q.Name, policy.SetAttributes)
		if err != nil {
			errs = append(errs, fmt.Errorf("queues.%s.sqs_attributes: %w", q.Name, err))
		}
		if err := cfg.Forwarding.Check(q.Name); err != nil {
			errs = append(errs, fmt.Errorf("queues.%s: %w", q.Name, err))
		}
		byName[q.Name] = &cfg
	}
	for _, q := range c.Queues {
		if d := byName[q.DeadLetter.Queue]; d != nil && !policy.AllowDeadLetter(d, q.Name) {
			errs = append(errs, fmt.Errorf("queues.%s.dead_letter.queue: not allowed by the policy of queue %s",
				q.Name, q.DeadLetter.Queue))
		}
	}
	for _, b := range c.Topics.Bindings {
		if err := match.CheckFilterSyntax(b.Filter); b.Filter != "" && err != nil {
			errs = append(errs, fmt.Errorf("topics.bindings: %w", err))
		}
		if _, err := selector.Parse(b.Selector); err != nil {
			errs = append(errs, fmt.Errorf("topics.bindings: invalid selector for queue %s: %w", b.Queue, err))
		}
	}
	return errors.Join(errs...)
}

// checkReservedNames reports the reserved queue names and topics in c, which the core would refuse later.
func checkReservedNames(c configs.Config, s *pluginhost.Set) (err error) {
	queues := append([]string{settings.ScheduledPrefix, settings.HistoryPrefix}, s.ReservedQueuePrefixes()...)
	var topics []string
	for _, r := range pluginhost.Implementing[plugins.TopicReserver](s.Enabled()) {
		topics = append(topics, r.ReservedTopicPrefixes()...)
	}
	check := func(key, name string, prefixes []string) {
		if i := slices.IndexFunc(prefixes, func(p string) bool { return strings.HasPrefix(name, p) }); i >= 0 {
			err = errors.Join(err, fmt.Errorf("%s: the name cannot start with %s, which is reserved", key, prefixes[i]))
		}
	}
	checkTargets := func(key string, q configs.Queue, queues []string) {
		check(key+".dead_letter.queue", q.DeadLetter.Queue, queues)
		check(key+".publish_topic", q.PublishTopic, topics)
	}
	for _, q := range c.Queues {
		check("queues."+q.Name, q.Name, queues)
		checkTargets("queues."+q.Name, q, queues)
	}
	for i, p := range c.Policies {
		checkTargets(fmt.Sprintf("policies[%d]", i), p.Queue, append([]string{"/queue/", "/topic/"}, queues...))
	}
	return err
}

// virtualTopics parses the topics.virtual setting.
func virtualTopics(l *configs.Loaded) (rules []match.VirtualTopic, err error) {
	source := "topics.virtual"
	if file, ok := strings.CutPrefix(l.Origin(source), "file "); ok {
		source = file + ": " + source
	}
	for _, v := range l.Config.Topics.Virtual {
		rule, err := match.ParseVirtualTopic(v.Match, v.Prefix)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", source, err)
		}
		rules = append(rules, rule)
	}
	return rules, nil
}
