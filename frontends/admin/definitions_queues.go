package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/definitions"
)

// importWorkers is how many queues or bindings an import changes at once, so that they can share commits.
const importWorkers = 32

// queueImport imports the queues, bindings and schedules of a DefinitionsFile.
type queueImport struct {
	*backend
	text jsonFile
	out  *adminapi.Imported

	policies settings.Policies          // the file's; may be nil
	listed   map[string]bool            // the names of the file's queues
	updated  []adminapi.QueueDefinition // the settings that change in existing queues

	// These maps are indexed by queue name.
	configs   map[string]configChange
	authors   map[string]core.Authors
	resharded map[string]bool

	// The steps run in this order. A binding is late if it replaces another, or depends on its queue's new shards.
	creations, newBindings, updates, lateBindings, schedules []*importStep
}

// configChange holds a queue's configuration before and after the import. For a new queue, before is the zero value.
type configChange struct{ before, after settings.QueueConfig }

func newQueueImport(a *backend, text jsonFile, out *adminapi.Imported) queueImport {
	return queueImport{
		backend: a, text: text, out: out, listed: map[string]bool{}, resharded: map[string]bool{},
		configs: map[string]configChange{}, authors: map[string]core.Authors{},
	}
}

// importStep is one planned change.
type importStep struct {
	pointer string // where the file defines it
	run     func(context.Context) error
	undo    func(context.Context) error // only for a new queue or binding; also called if run has failed
	started bool
}

func (im *queueImport) plan(ctx context.Context, f *adminapi.DefinitionsFile) error {
	im.policies, _ = im.compile(f.Policies) // planPolicies reports any error
	for i, q := range f.Queues {
		pointer := fmt.Sprint("/queues/", i)
		if err := im.planQueue(ctx, pointer, q); err != nil {
			return im.text.locate(pointer, fmt.Errorf("queue %.300q: %w", q.Name, err))
		}
	}
	for i, q := range f.Queues {
		err := im.planRuleUsers(q)
		if err == nil {
			err = im.checkDeadLetterSource(ctx, q.Name)
		}
		if err != nil {
			return im.text.locate(fmt.Sprint("/queues/", i), err)
		}
	}
	return im.planBindings(ctx, f.Bindings)
}

// authorsOf returns the authors that the file gives a queue. Planning fills their maps.
func (im *queueImport) authorsOf(queue string) core.Authors {
	if _, ok := im.authors[queue]; !ok {
		im.authors[queue] = core.Authors{
			Rules:    map[settings.Destination]*access.User{},
			Bindings: map[string][]access.User{},
		}
	}
	return im.authors[queue]
}

// importer returns the client for the steps that change a queue.
func (im *queueImport) importer(queue string) *core.Client {
	return im.engine.Importer(im.authorsOf(queue))
}

// planRuleUsers records whose permissions limit the queue's new rules.
func (im *queueImport) planRuleUsers(q adminapi.QueueDefinition) error {
	if len(q.RuleUsers) == 0 {
		return nil
	}
	existing, err := im.engine.Authors(q.Name)
	if err != nil && !errors.Is(err, core.ErrNoQueue) {
		return err
	}
	c := im.configs[q.Name]
	for i, rule := range q.RuleUsers {
		to := settings.Destination{Queue: rule.Queue, Filter: rule.Filter}
		if !slices.Contains(c.after.Destinations(q.Name), to) {
			return fmt.Errorf("%w: rule_users[%d] matches no forwarding rule or dead-letter queue of %s",
				definitions.ErrInvalid, i, q.Name)
		}
		old := existing.Rules[to]
		sameUser := old != nil && old.Equal(rule.User)
		if slices.Contains(c.before.Destinations(q.Name), to) && !sameUser {
			im.out.Warnings = append(im.out.Warnings, fmt.Sprintf(
				"the rule from %s to %s keeps its user, which differs from the file's", q.Name, to.Queue+to.Filter))
		}
		im.authorsOf(q.Name).Rules[to] = &rule.User
	}
	return nil
}

// checkDeadLetterSource checks that a queue's new dead-letter queue will accept it after the import.
func (im *queueImport) checkDeadLetterSource(ctx context.Context, source string) error {
	c := im.configs[source]
	target := c.after.Redelivery.DeadLetterQueue
	if target == "" || target == c.before.Redelivery.DeadLetterQueue {
		return nil
	}
	target = settings.DeadLetterName(target, source)
	if planned, ok := im.configs[target]; ok {
		return im.engine.CheckDeadLetterSource(target, planned.after, source)
	}
	existing, err := im.client.Queue(ctx, target)
	if errors.Is(err, core.ErrNoQueue) {
		return nil
	} else if err != nil {
		return err
	}
	return im.engine.CheckDeadLetterSource(target, existing.Config, source)
}

func (im *queueImport) planQueue(ctx context.Context, pointer string, q adminapi.QueueDefinition) error {
	switch {
	case im.listed[q.Name]:
		return errListedTwice
	case !settings.ValidQueueName(q.Name):
		return fmt.Errorf("%w: use 1 to %d bytes of UTF-8 without control characters",
			core.ErrInvalidName, settings.MaxQueueNameBytes)
	case isReserved(im.client, q.Name):
		return fmt.Errorf("%w: it is reserved for internal queues", core.ErrInvalidName)
	}
	im.listed[q.Name] = true
	im.out.Warnings = append(im.out.Warnings, queuesettings.SpellingHints("queue "+q.Name, q.Name, q.Settings.Queue())...)
	existing, err := im.client.Queue(ctx, q.Name)
	if err == nil {
		return im.planUpdate(pointer, q, existing.Config)
	}
	if !errors.Is(err, core.ErrNoQueue) {
		return err
	}
	cfg, err := queueConfig(q, im.setAllAttributes)
	if err != nil {
		return err
	}
	if err := im.checkConfig(q.Name, cfg); err != nil {
		return err
	}
	im.warnOfMissingDeadLetterQueue(q.Name, settings.QueueConfig{}, cfg)
	im.configs[q.Name] = configChange{after: cfg}
	authors := im.authorsOf(q.Name)
	authors.Creator = q.Creator
	client := im.engine.Importer(authors)
	created := false
	values := compareValues(nil, q.Settings.Texts())
	if q.Paused {
		cfg.PausedAt = im.engine.Now()
		values = append(values, adminapi.ValueChange{Name: "paused", New: "true"})
		im.out.Warnings = append(im.out.Warnings, "queue "+q.Name+" starts paused; see 'broker queue resume'")
	}
	addChange(im.out, adminapi.ChangeDetail{Change: "create queue " + q.Name, Values: values})
	im.creations = append(im.creations, &importStep{
		pointer: pointer,
		run: func(ctx context.Context) (err error) {
			_, created, err = client.Declare(ctx, q.Name, cfg)
			return err
		},
		undo: func(ctx context.Context) error {
			if !created {
				return nil
			}
			return im.client.DeleteIf(ctx, q.Name, core.IfEmpty)
		},
	})
	return nil
}

// setAllAttributes also accepts the data that frontends keep among a queue's attributes, under names that contain a dot.
func (im *queueImport) setAllAttributes(c *settings.QueueConfig, attributes map[string]string) error {
	if im.setAttributes == nil {
		return nil
	}
	public := map[string]string{}
	private := map[string]string{}
	for name, value := range attributes {
		if strings.Contains(name, ".") {
			private[name] = value
		} else {
			public[name] = value
		}
	}
	err := im.setAttributes(c, public)
	maps.Copy(private, c.Attributes)
	c.Attributes = private
	return err
}

// queueConfig returns the configuration with which the queue is created.
func queueConfig(
	q adminapi.QueueDefinition, setAttributes queuesettings.AttributeSetter,
) (settings.QueueConfig, error) {
	name := q.Name
	if q.KindPolicy != "" && q.Settings["fifo"] == true {
		name += ".fifo" // a policy can make any queue a FIFO queue
	}
	c, err := q.Settings.NewConfigWithDefaults(name, q.Defaults, setAttributes)
	c.KindPolicy = q.KindPolicy
	c.AutoCreated = q.AutoCreated
	c.ForDeadLetters = q.ForDeadLetters
	c.DiscardIdle = q.DiscardIdle
	return c, err
}

// checkConfig makes in advance the checks that creating or changing a queue would make.
func (im *queueImport) checkConfig(name string, c settings.QueueConfig) error {
	if limit := im.client.MaxBodyBytes(); c.MaxMessageBytes > int64(limit) {
		return fmt.Errorf("%w: max_message_size exceeds the node's limit of %d bytes", core.ErrInvalidConfig, limit)
	}
	return cmp.Or(c.Validate(name), checkKind(c), im.checkDeadLetterQueue(name, c))
}

// warnOfMissingDeadLetterQueue does not refuse the queue, because removing a policy leaves such queues, and their export
// must stay valid.
func (im *queueImport) warnOfMissingDeadLetterQueue(name string, before, after settings.QueueConfig) {
	if im.policies != nil {
		after = after.Clone()
		im.policies.Apply(settings.PolicyTarget{Name: name}, &after)
	}
	if im.requireDeadLetterQueue(name, before, after) != nil {
		im.out.Warnings = append(im.out.Warnings, "queue "+name+
			" has dead_letter settings but no dead-letter queue, so it discards what it would dead-letter")
	}
}

// planUpdate plans to set those of the file's settings that are not already the queue's own.
func (im *queueImport) planUpdate(pointer string, q adminapi.QueueDefinition, current settings.QueueConfig) error {
	im.configs[q.Name] = configChange{current, current}
	if q.Paused && !current.Paused() {
		im.out.Warnings = append(im.out.Warnings,
			"queue "+q.Name+" is paused in the file, but keeps delivering here; see 'broker queue pause'")
	}
	patch := q.Settings.NotOwnedBy(current)
	if len(patch) == 0 {
		return nil
	}
	edit := func(c *settings.QueueConfig) error {
		if err := patch.Apply(c, im.setAttributes); err != nil {
			return err
		}
		return im.checkConfig(q.Name, *c)
	}
	if _, err := im.engine.PreviewConfigure(q.Name, edit); err != nil {
		return err
	}
	after := current.Clone()
	if err := patch.Apply(&after, im.setAttributes); err != nil {
		return err
	}
	im.configs[q.Name] = configChange{current, after}
	im.resharded[q.Name] = !after.Shards.Equal(current.Shards)
	im.warnOfMissingDeadLetterQueue(q.Name, current, after)
	if im.declared != nil && im.declared.LookUp(q.Name) != nil {
		im.out.Warnings = append(im.out.Warnings, "queue "+q.Name+
			" is declared in a configuration file, whose settings apply again at the next start, failover or reload")
	}
	addChange(im.out, adminapi.ChangeDetail{
		Change: "update queue " + q.Name + ": " + strings.Join(slices.Sorted(maps.Keys(patch)), ", "),
		Values: compareSettings(patch, current, after),
	})
	im.updated = append(im.updated, adminapi.QueueDefinition{Name: q.Name, Settings: patch})
	client := im.importer(q.Name)
	im.updates = append(im.updates, &importStep{pointer: pointer, run: func(ctx context.Context) error {
		_, err := client.Configure(ctx, q.Name, edit)
		return err
	}})
	return nil
}

// create adds all new queues and bindings, or none. The engine can still refuse one, for example because of a limit or a
// missing shard.
func (im *queueImport) create(ctx context.Context) error {
	err := im.runAll(ctx, im.creations)
	if err == nil {
		err = im.runAll(ctx, im.newBindings)
	}
	if err == nil {
		return nil
	}
	remaining := 0
	for _, step := range slices.Concat(im.newBindings, im.creations) {
		if step.started && step.undo(ctx) != nil {
			remaining++
		}
	}
	if remaining > 0 {
		return fmt.Errorf("%w; %d new queues or bindings could not be removed again: %w",
			err, remaining, errPartialImport)
	}
	return err
}

// update changes the existing queues and bindings.
func (im *queueImport) update(ctx context.Context) error {
	if err := im.runAll(ctx, im.updates); err != nil {
		return err
	}
	return im.runAll(ctx, im.lateBindings)
}

// runAll returns the error of the first step that failed.
func (im *queueImport) runAll(ctx context.Context, steps []*importStep) error {
	errs := make([]error, len(steps))
	group, running := errgroup.WithContext(ctx)
	group.SetLimit(importWorkers)
	for i := 0; i < len(steps) && running.Err() == nil; i++ {
		steps[i].started = true
		group.Go(func() error {
			errs[i] = steps[i].run(ctx)
			return errs[i]
		})
	}
	if group.Wait() == nil {
		return nil
	}
	i := slices.IndexFunc(errs, func(err error) bool { return err != nil })
	return im.text.locate(steps[i].pointer, errs[i])
}
