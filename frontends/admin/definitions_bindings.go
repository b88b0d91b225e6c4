package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
)

// planBindings plans the file's bindings, after its queues have been planned.
func (im *queueImport) planBindings(ctx context.Context, bindings []adminapi.BindingDefinition) error {
	queues := map[string]*boundQueue{}
	for i, b := range bindings {
		pointer := fmt.Sprint("/bindings/", i)
		im.out.Warnings = append(im.out.Warnings, match.Hints("the binding of "+b.Queue, match.TopicHint(b.Filter))...)
		var err error
		if queues[b.Queue] == nil {
			queues[b.Queue], err = im.readBindings(ctx, b.Queue)
		}
		if err == nil {
			err = im.planBinding(ctx, pointer, b, queues[b.Queue])
		}
		if err != nil {
			return im.text.locate(pointer, err)
		}
	}
	return nil
}

// boundQueue tracks the bindings of one queue while an import is planned. Its maps are indexed by filter.
type boundQueue struct {
	selectors map[string]string        // of the existing and the planned bindings
	users     map[string][]access.User // of the existing bindings
	listed    map[string]bool
}

func (im *queueImport) readBindings(ctx context.Context, name string) (*boundQueue, error) {
	q := &boundQueue{selectors: map[string]string{}, listed: map[string]bool{}}
	existing, err := im.client.Bindings(ctx, name, "", core.MaxQueueBindings)
	switch missing := errors.Is(err, core.ErrNoQueue) || name == ""; {
	case missing && im.listed[name]:
		return q, nil
	case missing:
		err = fmt.Errorf("%w: the queue %.300q neither exists nor is in the file", definitions.ErrInvalid, name)
		return nil, withHint(err, match.QueueHint(name))
	case err != nil:
		return nil, err
	}
	for _, b := range existing {
		q.selectors[b.Filter] = b.Options.Selector
	}
	authors, err := im.engine.Authors(name)
	q.users = authors.Bindings
	return q, err
}

func (im *queueImport) planBinding(
	ctx context.Context, pointer string, b adminapi.BindingDefinition, q *boundQueue,
) error {
	if q.listed[b.Filter] {
		return errListedTwice
	}
	oldSelector, exists := q.selectors[b.Filter]
	q.listed[b.Filter] = true
	q.selectors[b.Filter] = b.Selector
	if len(q.selectors) > core.MaxQueueBindings {
		return fmt.Errorf("%w: %s would have more than %d bindings",
			definitions.ErrInvalid, b.Queue, core.MaxQueueBindings)
	}
	if exists && !slices.EqualFunc(q.users[b.Filter], b.Users, access.User.Equal) {
		im.out.Warnings = append(im.out.Warnings,
			fmt.Sprintf("the binding of %s to %s keeps its users, which differ from the file's", b.Queue, b.Filter))
	}
	if exists && oldSelector == b.Selector {
		return nil
	}
	binding, err := coreBinding(b)
	if err != nil {
		return err
	}
	if err := im.checkBinding(ctx, "binding.create", b.Filter, b.Queue); err != nil {
		return err
	}
	if len(b.Users) > 0 {
		im.authorsOf(b.Queue).Bindings[b.Filter] = b.Users
	}
	addChange(im.out, adminapi.ChangeDetail{
		Change: fmt.Sprintf("bind queue %s to %s", b.Queue, b.Filter),
		Values: compareValues(map[string]string{"selector": oldSelector}, map[string]string{"selector": b.Selector}),
	})
	client := im.importer(b.Queue)
	step := &importStep{pointer: pointer, run: func(ctx context.Context) error { return client.Bind(ctx, binding) }}
	if exists || im.resharded[b.Queue] {
		im.lateBindings = append(im.lateBindings, step)
		return nil
	}
	step.undo = func(ctx context.Context) error {
		if err := client.Unbind(ctx, b.Filter, b.Queue); !errors.Is(err, core.ErrNoBinding) {
			return err
		}
		return nil
	}
	im.newBindings = append(im.newBindings, step)
	return nil
}

func coreBinding(b adminapi.BindingDefinition) (out core.Binding, _ error) {
	origin := slices.Index(originNames, cmp.Or(b.Origin, "admin"))
	if origin < 0 {
		return out, fmt.Errorf("%w: unknown origin %.100q", definitions.ErrInvalid, b.Origin)
	}
	if len(b.Users) > core.MaxBindingUsers {
		return out, fmt.Errorf("%w: a binding can have at most %d users", definitions.ErrInvalid, core.MaxBindingUsers)
	}
	// A client's filter may contain another protocol's wildcards as plain text.
	if err := checkFilter(b.Filter); err != nil && (b.Origin == "" || match.CheckFilter(b.Filter) != nil) {
		return out, err
	}
	if _, err := selector.Parse(b.Selector); err != nil {
		return out, fmt.Errorf("%w: selector: %w", definitions.ErrInvalid, err)
	}
	return core.Binding{
		Filter:  b.Filter,
		Queue:   b.Queue,
		Origin:  core.Origin(origin),
		Options: core.BindingOptions{Selector: b.Selector},
	}, nil
}
