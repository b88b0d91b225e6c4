package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/declared"
)

const sectionBindings = "topics.bindings"

// bindingSection implements declared.Section for the bindings.
type bindingSection struct {
	list   []configs.Binding
	client *core.Client

	// Set by Survey.
	existing   map[declared.Key]core.Binding // those of the queues that have or had declared ones
	departures []declared.Departure
	kept       []declared.Change
}

func bindingKey(queue, filter string) declared.Key {
	return declared.Key{Section: sectionBindings, Name: queue, Part: filter}
}

func bindingChange(action declared.Action, k declared.Key) declared.Change {
	return declared.Change{Action: action, Subject: fmt.Sprintf("binding of queue %s to %s", k.Name, k.Part)}
}

func selectorSummary(selector string) string {
	if selector == "" {
		return ""
	}
	return fmt.Sprintf("selector: %q", selector)
}

// Survey implements declared.Section.
func (s *bindingSection) Survey(ctx context.Context, memory declared.Memory) (declared.Survey, error) {
	survey := declared.Survey{Section: sectionBindings, Empty: len(s.list) == 0, Entries: map[declared.Key]string{}}
	queues := map[string]bool{}
	for _, b := range s.list {
		survey.Entries[bindingKey(b.Queue, b.Filter)] = b.Selector
		queues[b.Queue] = true
	}
	missing := memory.Missing(survey)
	for _, k := range missing {
		queues[k.Name] = true
	}
	s.existing = map[declared.Key]core.Binding{}
	s.departures = nil
	s.kept = nil
	for name := range queues {
		bindings, err := s.client.Bindings(ctx, name, "", core.MaxQueueBindings)
		if err != nil && !errors.Is(err, core.ErrNoQueue) {
			return survey, fmt.Errorf("queue %s: %w", name, err)
		}
		for _, b := range bindings {
			s.existing[bindingKey(name, b.Filter)] = b
		}
	}
	for _, k := range missing {
		b, exists := s.existing[k]
		virtual := slices.ContainsFunc(s.client.VirtualBindings(k.Name), func(v core.Binding) bool { return v.Filter == k.Part })
		switch {
		case !exists, virtual: // the queue's name declares a virtual binding
		case b.Origin != core.OriginCore || !memory.Declared(k, b.Options.Selector):
			s.kept = append(s.kept, bindingChange(declared.Kept, k))
		default:
			undo := bindingChange(declared.Removed, k)
			undo.Old = selectorSummary(b.Options.Selector)
			s.departures = append(s.departures, declared.Departure{Key: k, Undo: undo})
		}
	}
	survey.Departures = s.departures
	return survey, nil
}

// Apply implements declared.Section. It adds before it removes, so that a filter can be replaced without missing a message.
func (s *bindingSection) Apply(ctx context.Context, pass *declared.Pass) error {
	pass.Changed(s.kept...)
	failures := make([]error, len(s.list))
	_ = concurrently(len(s.list), func(i int) error {
		failures[i] = s.bind(ctx, pass, s.list[i])
		return nil
	})
	errs := concurrently(len(s.departures), func(i int) error { return s.unbind(ctx, pass, s.departures[i]) })
	for i, b := range s.list {
		err := failures[i]
		if errors.Is(err, core.ErrTooManyBindings) { // the removals may have made room
			err = s.bind(ctx, pass, b)
		}
		subject := bindingChange(declared.Created, bindingKey(b.Queue, b.Filter)).Subject
		errs = errors.Join(errs, refuseOrFail(pass, sectionBindings, b.Queue, subject, err))
	}
	return errs
}

func (s *bindingSection) bind(ctx context.Context, pass *declared.Pass, b configs.Binding) error {
	if !pass.DryRun {
		options := core.BindingOptions{Selector: b.Selector}
		err := s.client.Bind(ctx, core.Binding{Filter: b.Filter, Queue: b.Queue, Origin: core.OriginCore, Options: options})
		if err != nil {
			return err
		}
	}
	k := bindingKey(b.Queue, b.Filter)
	if old, exists := s.existing[k]; !exists {
		c := bindingChange(declared.Created, k)
		c.New = selectorSummary(b.Selector)
		pass.Changed(c)
	} else if old.Options.Selector != b.Selector {
		c := bindingChange(declared.Changed, k)
		c.Setting = "selector"
		c.Old = fmt.Sprintf("%q", old.Options.Selector)
		c.New = fmt.Sprintf("%q", b.Selector)
		pass.Changed(c)
	}
	return nil
}

func (s *bindingSection) unbind(ctx context.Context, pass *declared.Pass, d declared.Departure) (err error) {
	if !pass.Undo[d.Key] {
		return nil
	}
	if !pass.DryRun {
		err = s.client.Unbind(ctx, d.Part, d.Name)
	}
	if err == nil {
		pass.Changed(d.Undo)
	} else if errors.Is(err, core.ErrNoBinding) || errors.Is(err, core.ErrNoQueue) {
		return nil // a command has just removed it
	}
	return refuseOrFail(pass, sectionBindings, d.Name, d.Undo.Subject, err)
}
