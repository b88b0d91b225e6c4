package admin

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
)

// maxNamedDependents keeps a confirmation readable.
const maxNamedDependents = 10

// queueRemoval describes what deleting a queue would do to its bindings and to those that send to it.
func (a *backend) queueRemoval(ctx context.Context, name string) (*adminapi.QueueRemoval, error) {
	bindings, err := a.client.Bindings(ctx, name, "", core.MaxQueueBindings)
	if err != nil {
		return nil, err
	}
	var filters []string
	for _, b := range bindings {
		if !a.client.ReservedQueue(name) { // the filter of a subscription can hold a token
			filters = append(filters, b.Filter)
		}
	}
	sources, err := a.client.Sources(ctx, name, "", maxListedSources)
	if err != nil {
		return nil, err
	}
	var schedules []string
	err = a.client.VisitSchedules(ctx, "", func(s core.NamedSchedule) bool {
		if s.Queue == name {
			schedules = append(schedules, s.Name)
		}
		return true
	})
	if err != nil {
		return nil, err
	}
	forwarders, err := a.forwardersTo(ctx, name)
	if err != nil {
		return nil, err
	}

	removal := &adminapi.QueueRemoval{Version: contentVersion(filters, sources, schedules, forwarders)}
	add := func(effect string, names []string) {
		if len(names) > maxNamedDependents {
			names = append(names[:maxNamedDependents], "and others")
		}
		if len(names) > 0 {
			removal.Effects = append(removal.Effects, effect+": "+strings.Join(names, ", "))
		}
	}
	add("its bindings to these topic filters are deleted", filters)
	add("these queues dead-letter to it, which creates it again without its own settings", sources)
	add("these schedules stay, but lose the queue that they send to", schedules)
	add("these queues forward or copy messages to it, and will skip that rule", forwarders)
	return removal, nil
}

// forwardersTo lists the queues whose forwarding rules name the given one. It loads no queue.
func (a *backend) forwardersTo(ctx context.Context, target string) (names []string, _ error) {
	const internal = false
	err := a.eachQueue(ctx, "", "", scanPage, internal, func(name string) bool {
		q, err := a.engine.Catalog().Describe(name)
		if err == nil && q.Config.Forwarding.LeadsTo(target) { // a deleted or unreadable queue forwards nothing
			names = append(names, name)
		}
		return true
	})
	return names, err
}

// checkRemoval applies the parameter if_removal of a request that deletes a queue.
func (a *backend) checkRemoval(r *http.Request, name string) error {
	if !r.URL.Query().Has("if_removal") {
		return nil
	}
	removal, err := a.queueRemoval(r.Context(), name)
	if err == nil && fmt.Sprint(removal.Version) != r.URL.Query().Get("if_removal") {
		return fmt.Errorf("the bindings, schedules or queues that send to queue %.200q were %w",
			name, definitions.ErrChanged)
	}
	return err
}
