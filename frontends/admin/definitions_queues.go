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
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/queuesettings"
)

// importWorkers is how many queues or bindings an import changes at once, so that they can share commits.
const importWorkers = 32

// queueImport imports the queues and bindings of a DefinitionsFile.
type queueImport struct {
	*backend
	text jsonFile
	out  *Imported

	policies settings.Policies // the file's; may be nil
	listed   map[string]bool   // the names of the file's queues
	updated  []QueueDefinition // the settings that change in existing queues

	creations, updates, bindings []importStep
}

// importStep is one planned change.
type importStep struct {
	pointer string // where the file defines it
	run     func(context.Context) error
	undo    func(context.Context) error // only for a creation; does nothing unless run has created the queue
}

func (im *queueImport) plan(ctx context.Context, f *DefinitionsFile) error {
	im.policies, _ = im.compile(f.Policies) // planPolicies reports any error
	for i, q := range f.Queues {
		pointer := fmt.Sprint("/queues/", i)
		if err := im.planQueue(ctx, pointer, q); err != nil {
			return im.text.locate(pointer, fmt.Errorf("queue %.300q: %w", q.Name, err))
		}
	}
	seen := map[[2]string]bool{}
	for i, b := range f.Bindings {
		pointer, key := fmt.Sprint("/bindings/", i), [2]string{b.Queue, b.Filter}
		if seen[key] {
			return im.text.locate(pointer, errListedTwice)
		}
		seen[key] = true
		if err := im.planBinding(ctx, pointer, b); err != nil {
			return im.text.locate(pointer, err)
		}
	}
	return nil
}

func (im *queueImport) planQueue(ctx context.Context, pointer string, q QueueDefinition) error {
	switch {
	case im.listed[q.Name]:
		return errListedTwice
	case !settings.ValidQueueName(q.Name):
		return core.ErrInvalidName
	case isReserved(im.client, q.Name):
		return fmt.Errorf("%w: it is reserved for internal queues", core.ErrInvalidName)
	}
	im.listed[q.Name] = true
	existing, err := im.client.Queue(ctx, q.Name)
	if err == nil {
		return im.planUpdate(pointer, q, existing.Config)
	}
	if !errors.Is(err, core.ErrNoQueue) {
		return err
	}
	cfg, err := q.config(im.setAllAttributes)
	if err = cmp.Or(err, im.checkConfig(q.Name, cfg)); err != nil {
		return err
	}
	im.warnOfMissingDeadLetterQueue(q.Name, settings.QueueConfig{}, cfg)
	created := false
	im.out.Changes = append(im.out.Changes, "create queue "+q.Name)
	im.creations = append(im.creations, importStep{
		pointer: pointer,
		run: func(ctx context.Context) (err error) {
			_, created, err = im.client.Declare(ctx, q.Name, cfg)
			return err
		},
		undo: func(ctx context.Context) error {
			if !created {
				return nil
			}
			return im.client.DeleteIfEmpty(ctx, q.Name)
		},
	})
	return nil
}

// setAllAttributes also accepts the data that frontends keep among a queue's attributes, under names that contain a dot.
func (im *queueImport) setAllAttributes(c *settings.QueueConfig, attributes map[string]string) error {
	if im.setAttributes == nil {
		return nil
	}
	public, private := map[string]string{}, map[string]string{}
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

// config returns the configuration with which the queue is created.
func (q QueueDefinition) config(setAttributes queuesettings.AttributeSetter) (settings.QueueConfig, error) {
	name := q.Name
	if q.KindPolicy != "" && q.Settings["fifo"] == true {
		name += ".fifo" // a policy can make any queue a FIFO queue
	}
	c, err := q.Settings.NewConfigWithDefaults(name, q.Defaults, setAttributes)
	c.KindPolicy, c.AutoCreated, c.ForDeadLetters, c.DiscardIdle = q.KindPolicy, q.AutoCreated, q.ForDeadLetters, q.DiscardIdle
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
		im.out.Warnings = append(im.out.Warnings, "queue "+name+" has dead_letter settings but no dead-letter queue, so it discards what it would dead-letter")
	}
}

// planUpdate plans to set those of the file's settings that are not already the queue's own.
func (im *queueImport) planUpdate(pointer string, q QueueDefinition, current settings.QueueConfig) error {
	patch := q.Settings.NotOwnedBy(current)
	if len(patch) == 0 {
		return nil
	}
	edit := func(c *settings.QueueConfig) error {
		return cmp.Or(patch.Apply(c, im.setAttributes), im.checkConfig(q.Name, *c))
	}
	if _, err := im.engine.PreviewConfigure(q.Name, edit); err != nil {
		return err
	}
	if after := current.Clone(); edit(&after) == nil {
		im.warnOfMissingDeadLetterQueue(q.Name, current, after)
	}
	if im.declared != nil && im.declared.LookUp(q.Name) != nil {
		im.out.Warnings = append(im.out.Warnings, "queue "+q.Name+" is declared in a configuration file, whose settings apply again at the next start, failover or reload")
	}
	im.out.Changes = append(im.out.Changes, "update queue "+q.Name+": "+strings.Join(slices.Sorted(maps.Keys(patch)), ", "))
	im.updated = append(im.updated, QueueDefinition{Name: q.Name, Settings: patch})
	im.updates = append(im.updates, importStep{pointer: pointer, run: func(ctx context.Context) error {
		_, err := im.client.Configure(ctx, q.Name, edit)
		return err
	}})
	return nil
}

func (im *queueImport) planBinding(ctx context.Context, pointer string, b BindingDefinition) error {
	existing, err := im.client.Bindings(ctx, b.Queue, "", core.MaxQueueBindings)
	missing := errors.Is(err, core.ErrNoQueue) || b.Queue == ""
	switch {
	case missing && !im.listed[b.Queue]:
		return fmt.Errorf("%w: the queue %.300q neither exists nor is in the file", definitions.ErrInvalid, b.Queue)
	case err != nil && !missing:
		return err
	case slices.ContainsFunc(existing, func(e core.Binding) bool { return e.Filter == b.Filter && e.Options.Selector == b.Selector }):
		return nil
	}
	binding, err := b.binding()
	if err = cmp.Or(err, im.checkBinding(ctx, "binding.create", b.Filter, b.Queue)); err != nil {
		return err
	}
	if b.Origin != "" {
		im.out.Warnings = append(im.out.Warnings, fmt.Sprintf("a client made the binding of %s to %s; that client's permissions do not restrict the imported one", b.Queue, b.Filter))
	}
	im.out.Changes = append(im.out.Changes, fmt.Sprintf("bind queue %s to %s", b.Queue, b.Filter))
	im.bindings = append(im.bindings, importStep{pointer: pointer, run: func(ctx context.Context) error { return im.client.Bind(ctx, binding) }})
	return nil
}

func (b BindingDefinition) binding() (out core.Binding, _ error) {
	origin := slices.Index(originNames(), cmp.Or(b.Origin, "admin"))
	if origin < 0 {
		return out, fmt.Errorf("%w: unknown origin %.100q", definitions.ErrInvalid, b.Origin)
	}
	// A client's filter may contain another protocol's wildcards as plain text.
	if err := checkFilter(b.Filter); err != nil && (b.Origin == "" || match.CheckFilter(b.Filter) != nil) {
		return out, err
	}
	if _, err := selector.Parse(b.Selector); err != nil {
		return out, fmt.Errorf("%w: selector: %w", definitions.ErrInvalid, err)
	}
	return core.Binding{Filter: b.Filter, Queue: b.Queue, Origin: core.Origin(origin), Options: core.BindingOptions{Selector: b.Selector}}, nil
}

// create creates all new queues or none. The engine can still refuse one, for example because it names a missing shard.
func (im *queueImport) create(ctx context.Context) error {
	err := im.runAll(ctx, im.creations)
	if err == nil {
		return nil
	}
	remaining := 0
	for _, step := range im.creations {
		if step.undo(ctx) != nil {
			remaining++
		}
	}
	if remaining > 0 {
		return fmt.Errorf("%w; %d other queues of the file were created", err, remaining)
	}
	return err
}

// update changes the existing queues and adds the bindings.
func (im *queueImport) update(ctx context.Context) error {
	return im.runAll(ctx, slices.Concat(im.updates, im.bindings))
}

// runAll returns the error of the first step that failed.
func (im *queueImport) runAll(ctx context.Context, steps []importStep) error {
	errs := make([]error, len(steps))
	group, running := errgroup.WithContext(ctx)
	group.SetLimit(importWorkers)
	for i := 0; i < len(steps) && running.Err() == nil; i++ {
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
