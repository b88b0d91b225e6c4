package node

import (
	"cmp"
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
	"github.com/leasemq/broker/plugins"
)

// maxConcurrentCreates bounds the queues or bindings created at a time. Concurrent creates share fsyncs.
const maxConcurrentCreates = 64

// provisioner creates the queues and bindings that the configuration declares.
type provisioner struct {
	client *core.Client
	policy plugins.QueuePolicy
	log    *slog.Logger
}

func (p provisioner) provision(ctx context.Context, c configs.Config) error {
	fields := configs.QueueFields()
	if err := concurrently(len(c.Queues), func(i int) error { return p.createQueue(ctx, c.Queues[i], fields) }); err != nil {
		return err
	}
	return concurrently(len(c.Topics.Bindings), func(i int) error { return p.createBinding(ctx, c.Topics.Bindings[i]) })
}

// concurrently calls f for 0 to n-1, at most maxConcurrentCreates at a time, and joins the errors.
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

// checkQueues validates the parts of c that package configs cannot: queue attributes, routes, topic filters
// and selectors.
func checkQueues(c configs.Config, policy plugins.QueuePolicy) error {
	var errs []error
	byName := make(map[string]*core.QueueConfig, len(c.Queues))
	for _, q := range c.Queues {
		cfg, err := queueConfig(q, policy)
		if err != nil {
			errs = append(errs, fmt.Errorf("queues.%s.sqs_attributes: %w", q.Name, err))
		}
		if err := cfg.Routes.Check(q.Name); err != nil {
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
		template.Name = "template.fifo" // a FIFO queue accepts every setting
		cfg, err := queueConfig(template, policy)
		if err != nil {
			errs = append(errs, fmt.Errorf("auto_create_queue.sqs_attributes: %w", err))
		}
		if err := cfg.Routes.Check(template.Name); err != nil {
			errs = append(errs, fmt.Errorf("auto_create_queue: %w", err))
		}
	}
	for _, b := range c.Topics.Bindings {
		if b.Filter != "" && match.CheckFilter(b.Filter) != nil {
			errs = append(errs, fmt.Errorf("topics.bindings: invalid filter %q: use a form such as devices/+/up or sensors/#", b.Filter))
		}
		if _, err := selector.Parse(b.Selector); err != nil {
			errs = append(errs, fmt.Errorf("topics.bindings: invalid selector for queue %s: %w", b.Queue, err))
		}
	}
	return errors.Join(errs...)
}

// queueConfig converts a declared queue to the engine's representation.
func queueConfig(q configs.Queue, policy plugins.QueuePolicy) (core.QueueConfig, error) {
	kind := core.KindStandard
	switch {
	case q.IsFIFO():
		kind = core.KindFIFO
	case q.Priority != nil && *q.Priority:
		kind = core.KindPriority
	}
	cfg := core.DefaultQueueConfig(kind)
	err := applySettings(&cfg, q, policy)
	return cfg, err
}

// createQueue creates q. If the queue exists, it is left unchanged and differences in fields are logged.
func (p provisioner) createQueue(ctx context.Context, q configs.Queue, fields []configs.Field) error {
	cfg, err := queueConfig(q, p.policy)
	if err != nil {
		return fmt.Errorf("create queue %s: %w", q.Name, err)
	}
	q.SQSAttributes = cfg.Attributes // compare in canonical form
	present, created, err := p.client.Declare(ctx, q.Name, cfg)
	if errors.Is(err, core.ErrDeadLetterQueue) {
		// A client may have set the conflicting policy, and clients must not be able to prevent startup.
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
	if found := differences(q, present.Config, fields); len(found) > 0 {
		p.log.Warn("existing queue differs from the configuration; leaving it unchanged", "queue", q.Name, "differences", strings.Join(found, "; "))
	}
	return nil
}

func (p provisioner) createBinding(ctx context.Context, b configs.Binding) error {
	err := p.client.Bind(ctx, core.Binding{
		Filter: b.Filter, Queue: b.Queue, Origin: core.OriginCore, Options: core.BindingOptions{Selector: b.Selector},
	})
	switch {
	case errors.Is(err, core.ErrNoQueue), errors.Is(err, core.ErrTooManyBindings):
		// Clients can cause these errors, and must not be able to prevent startup.
		p.log.Error("cannot create configured binding", "filter", b.Filter, "queue", b.Queue, "error", err)
	case err != nil:
		return fmt.Errorf("bind %s to %s: %w", b.Queue, b.Filter, err)
	}
	return nil
}

// applySettings copies the fields that are set in q to cfg, except for the queue's kind.
func applySettings(cfg *core.QueueConfig, q configs.Queue, policy plugins.QueuePolicy) error {
	set(&cfg.VisibilityTimeout, q.VisibilityTimeout)
	set(&cfg.Delay, q.Delay)
	set(&cfg.ReceiveWait, q.ReceiveWait)
	set(&cfg.Retention, q.Retention)
	set(&cfg.MaxMessageBytes, q.MaxMessageSize)
	set(&cfg.MaxMessages, q.MaxMessages)
	set(&cfg.MaxBytes, q.MaxSize)
	set(&cfg.ContentDedup, q.ContentDedup)
	set(&cfg.ExpiredToDLQ, q.DeadLetter.Expired)
	r := &cfg.Redelivery
	r.DeadLetterQueue = cmp.Or(q.DeadLetter.Queue, r.DeadLetterQueue)
	set(&r.MaxReceives, q.DeadLetter.MaxReceives)
	set(&r.InitialDelay, q.Redelivery.Delay)
	set(&r.Multiplier, q.Redelivery.Multiplier)
	set(&r.MaxDelay, q.Redelivery.MaxDelay)
	if q.CopyTo != nil {
		cfg.Routes.CopyTo = q.CopyTo
	}
	cfg.Routes.MoveTo = cmp.Or(q.MoveTo, cfg.Routes.MoveTo)
	cfg.Routes.PublishTopic = cmp.Or(q.PublishTopic, cfg.Routes.PublishTopic)
	setEnum(&cfg.Overflow, q.Overflow, overflowNames())
	setEnum(&cfg.DedupScope, q.DedupScope, scopeNames())
	setEnum(&cfg.Marks, q.Marks, marksNames())
	if q.Tags != nil {
		cfg.Tags = q.Tags
	}
	if q.SQSAttributes != nil {
		return policy.SetAttributes(cfg, q.SQSAttributes)
	}
	return nil
}

func set[T any](field *T, value *T) {
	if value != nil {
		*field = *value
	}
}

// These functions list the configuration names of the core's enums, indexed by value.
func overflowNames() []string { return []string{"reject", "drop-oldest"} }
func scopeNames() []string    { return []string{"queue", "group"} }
func marksNames() []string    { return []string{"async", "sync"} }

// setEnum sets field to the index of name. An unknown or empty name leaves it unchanged.
func setEnum[T ~uint8](field *T, name string, names []string) {
	if i := slices.Index(names, name); i >= 0 {
		*field = T(i)
	}
}

func enumName[T ~uint8](n T, names []string) string {
	if int(n) < len(names) {
		return names[n]
	}
	return fmt.Sprint(uint8(n))
}

// differences describes each field that q sets to a different value than cfg.
func differences(q configs.Queue, cfg core.QueueConfig, fields []configs.Field) []string {
	have := queueSettings(q.Name, cfg)
	var out []string
	for _, f := range fields {
		want, isSet := f.TextOf(q)
		if got, _ := f.TextOf(have); isSet && got != want {
			out = append(out, fmt.Sprintf("%s is %s, not %s", f.Key, cmp.Or(got, "not set"), want))
		}
	}
	return out
}

// queueSettings is the inverse of queueConfig.
func queueSettings(name string, cfg core.QueueConfig) configs.Queue {
	r := cfg.Redelivery
	return configs.Queue{
		Name:              name,
		FIFO:              new(cfg.Kind == core.KindFIFO),
		Priority:          new(cfg.Kind == core.KindPriority),
		VisibilityTimeout: &cfg.VisibilityTimeout,
		Delay:             &cfg.Delay,
		ReceiveWait:       &cfg.ReceiveWait,
		Retention:         &cfg.Retention,
		MaxMessageSize:    &cfg.MaxMessageBytes,
		MaxMessages:       &cfg.MaxMessages,
		MaxSize:           &cfg.MaxBytes,
		Overflow:          enumName(cfg.Overflow, overflowNames()),
		ContentDedup:      &cfg.ContentDedup,
		DedupScope:        enumName(cfg.DedupScope, scopeNames()),
		Marks:             enumName(cfg.Marks, marksNames()),
		CopyTo:            cfg.Routes.CopyTo,
		MoveTo:            cfg.Routes.MoveTo,
		PublishTopic:      cfg.Routes.PublishTopic,
		DeadLetter:        configs.DeadLetter{Queue: r.DeadLetterQueue, MaxReceives: &r.MaxReceives, Expired: &cfg.ExpiredToDLQ},
		Redelivery:        configs.Redelivery{Delay: &r.InitialDelay, Multiplier: &r.Multiplier, MaxDelay: &r.MaxDelay},
		Tags:              cfg.Tags,
		SQSAttributes:     cfg.Attributes,
	}
}
