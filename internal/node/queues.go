package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/queuesettings"
	"github.com/leasemq/broker/plugins"
)

// maxConcurrentCreates limits how many queues or bindings are created at once. Creating them concurrently is faster,
// because one fsync then covers several of them.
const maxConcurrentCreates = 64

// provisioner creates the queues and bindings that the configuration declares.
type provisioner struct {
	client *core.Client
	policy plugins.QueuePolicy
	log    *slog.Logger
}

func (p provisioner) provision(ctx context.Context, c configs.Config) error {
	for _, queues := range targetsFirst(c.Queues) {
		if err := concurrently(len(queues), func(i int) error { return p.createQueue(ctx, queues[i]) }); err != nil {
			return err
		}
	}
	return concurrently(len(c.Topics.Bindings), func(i int) error { return p.createBinding(ctx, c.Topics.Bindings[i]) })
}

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
			targets := append([]string{settings.DeadLetterName(q.DeadLetter.Queue, q.Name), q.MoveTo}, q.CopyTo...)
			if slices.ContainsFunc(targets, func(name string) bool { return missing[name] }) {
				later = append(later, q)
			} else {
				ready = append(ready, q)
			}
		}
		if ready == nil {
			return append(groups, later)
		}
		groups, queues = append(groups, ready), later
	}
	return groups
}

// permanentQueues returns the names of the queues that the configuration declares.
//
// A policy's idle_expiry setting must not delete these queues. The node creates declared queues and their bindings only
// when it starts serving, so a deleted queue would stay missing.
func permanentQueues(c configs.Config) map[string]bool {
	names := make(map[string]bool, len(c.Queues))
	for _, q := range c.Queues {
		names[q.Name] = true
	}
	return names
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
		q.FIFO, q.Priority = nil, nil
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
			errs = append(errs, fmt.Errorf("queues.%s.dead_letter.queue: not allowed by the policy of queue %s", q.Name, q.DeadLetter.Queue))
		}
	}
	if q := c.AutoCreateQueue; q != nil {
		template := *q
		template.FIFO, template.Priority = nil, nil
		template.Name = "template.fifo" // validate the template as a FIFO queue, which accepts every setting
		cfg, err := queuesettings.Declared(template).NewConfig(template.Name, policy.SetAttributes)
		if err != nil {
			errs = append(errs, fmt.Errorf("auto_create_queue.sqs_attributes: %w", err))
		}
		if err := cfg.Forwarding.Check(template.Name); err != nil {
			errs = append(errs, fmt.Errorf("auto_create_queue: %w", err))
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
func checkReservedNames(c configs.Config, s *pluginSet) (err error) {
	queues := append([]string{settings.ScheduledPrefix}, s.reserved...)
	var topics []string
	for _, r := range implementing[plugins.TopicReserver](s.enabled) {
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
	if q := c.AutoCreateQueue; q != nil {
		checkTargets("auto_create_queue", *q, queues)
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

// createQueue creates q. An existing queue is left unchanged, and a warning lists any settings that differ from q.
func (p provisioner) createQueue(ctx context.Context, q configs.Queue) error {
	settings := queuesettings.Declared(q)
	cfg, err := settings.NewConfig(q.Name, p.policy.SetAttributes)
	if err != nil {
		return fmt.Errorf("create queue %s: %w", q.Name, err)
	}
	present, created, err := p.client.Declare(ctx, q.Name, cfg)
	if errors.Is(err, core.ErrDeadLetterQueue) || errors.Is(err, core.ErrNoShard) || errors.Is(err, core.ErrCrossShard) ||
		errors.Is(err, core.ErrShardUnavailable) {
		// These errors depend on the broker's state. For example, a client may have changed the RedriveAllowPolicy of the
		// dead-letter queue, or a shard may not have been added yet. Only log them, so that they cannot prevent startup.
		p.log.Error("cannot create configured queue", "queue", q.Name, "error", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("create queue %s: %w", q.Name, err)
	}
	if created {
		p.log.Info("queue created", "queue", q.Name)
		return nil
	}
	if found := settings.Differences(present.Config, cfg); len(found) > 0 {
		p.log.Warn("existing queue differs from the configuration; leaving it unchanged", "queue", q.Name, "differences", strings.Join(found, "; "))
	}
	return nil
}

func (p provisioner) createBinding(ctx context.Context, b configs.Binding) error {
	err := p.client.Bind(ctx, core.Binding{
		Filter: b.Filter, Queue: b.Queue, Origin: core.OriginCore, Options: core.BindingOptions{Selector: b.Selector},
	})
	switch {
	case errors.Is(err, core.ErrNoQueue), errors.Is(err, core.ErrTooManyBindings), errors.Is(err, core.ErrCrossShard):
		// A client may have deleted or moved the queue, or used up the binding limit. That must not prevent startup.
		p.log.Error("cannot create configured binding", "filter", b.Filter, "queue", b.Queue, "error", err)
	case err != nil:
		return fmt.Errorf("bind %s to %s: %w", b.Queue, b.Filter, err)
	}
	return nil
}
