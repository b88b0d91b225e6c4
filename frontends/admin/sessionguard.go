package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/printable"
)

// This file holds one rule: an operator must not change a client's session in a way that the client cannot see. No
// protocol can tell a client that it has lost one subscription, so the API refuses such changes. The error names the
// command that ends the whole session or connection, which every protocol can report. Removing stored messages is
// allowed: as when they expire, the session stays what its client believes it to be.

// checkInternal returns ErrForbidden if an action, as its operation names it, must not be applied to the named queue
// because the queue is internal. An action that it does not list is refused if the queue belongs to a session, and
// allowed on other internal queues. A new action that adds messages or changes bindings must therefore be listed.
func (a *backend) checkInternal(ctx context.Context, action, name string) error {
	if a.client.Guard(name).Reserved && (action == "queue.send" || action == "binding.create") {
		return fmt.Errorf("%w: the queue %s is reserved for a plugin, which chooses its messages",
			core.ErrForbidden, name)
	}
	if !a.client.ReservedQueue(name) {
		return nil
	}
	q, err := a.client.Queue(ctx, name)
	if err != nil {
		return err
	}
	switch action {
	case "queue.update", "queue.pause", "queue.resume", "task.cancel":
		return nil // these lose nothing; see also checkInternalSettings
	case "queue.purge", "task.start", "task.preview":
		if q.Config.Kind != settings.KindMemory {
			return nil
		}
	case "queue.delete":
		if q.Config.Kind != settings.KindMemory && belongsToSession(q) {
			return nil // deleteQueue ends the whole session
		}
		bindings, err := a.client.Bindings(ctx, name, "", 1)
		if err != nil {
			return err
		}
		if belongsToSession(q) {
			break
		}
		if len(bindings) == 0 {
			return nil
		}
		// The offline members of a shared subscription create it again when they reconnect.
		if stats, err := a.client.Stats(ctx, name); err != nil || stats.Consumers == 0 {
			return err
		}
	case "queue.send", "queue.import", "binding.create", "binding.delete":
		// always refused
	default: // queue.receive and queue.settle
		if !belongsToSession(q) {
			return nil // a member of a shared subscription cannot know which messages the other members take
		}
	}
	return internalError(q, action)
}

// belongsToSession reports whether an internal queue holds the messages of one session, durable subscription or
// connection. The others are those of MQTT shared subscriptions and of delayed topic messages.
func belongsToSession(q core.Queue) bool {
	return q.Config.Kind == settings.KindMemory || q.Config.Charge != settings.ChargeQueue
}

func internalError(q core.Queue, action string) error {
	owner := "a session"
	advice := "to end the session, use " + printable.Hint("broker", "session", "rm", "--", q.Name)
	switch {
	case q.Config.Kind == settings.KindMemory:
		owner = "a connection"
		advice = "to end the connection, find it with 'broker connection ls' and use 'broker connection close'"
	case !belongsToSession(q):
		owner = "several clients"
		advice = "empty it with 'broker queue purge', " +
			"or end their sessions with 'broker session rm' and 'broker connection close'"
	}
	if action == "queue.send" || action == "queue.import" {
		advice = "to reach subscribers, use 'broker topic pub'"
	}
	return fmt.Errorf("%w: %s is the internal queue of %s, which would not be told about this change; %s",
		core.ErrForbidden, q.Name, owner, advice)
}

// checkInternalSettings refuses the new settings of an internal queue if they would divert or reorder the client's
// messages, remove its subscriptions, or overwrite what its frontend has stored. Limits and redelivery can be changed.
func (a *backend) checkInternalSettings(old core.Queue, cfg *settings.QueueConfig) error {
	switch was := &old.Config; {
	case !a.client.ReservedQueue(old.Name):
	case was.Kind == settings.KindMemory:
		return internalError(old, "")
	case !cfg.Forwarding.Empty() && !reflect.DeepEqual(cfg.Forwarding, was.Forwarding), cfg.Delay != was.Delay,
		cfg.IdleExpiry != was.IdleExpiry, !maps.Equal(cfg.Attributes, was.Attributes):
		return fmt.Errorf("%w; 'broker queue set' can change its limits and its redelivery settings",
			internalError(old, ""))
	}
	return nil
}

// checkBinding refuses to add, replace or remove a binding on which a client's subscription depends. Besides those of
// internal queues, these are the bindings that a connected subscriber has made for an ordinary queue.
func (a *backend) checkBinding(ctx context.Context, action, filter, queue string) error {
	if a.client.ReservedQueue(queue) || a.client.Guard(queue).Reserved {
		if err := a.checkInternal(ctx, action, queue); !errors.Is(err, core.ErrNoQueue) {
			return err
		}
	}
	hasFilter := func(b core.Binding) bool { return b.Filter == filter }
	bindings, err := a.client.Bindings(ctx, queue, "", core.MaxQueueBindings)
	i := slices.IndexFunc(bindings, hasFilter)
	if err != nil || i < 0 {
		return nil // the operation itself reports a missing queue or binding
	}
	byOperator := bindings[i].Origin == core.OriginAdmin || bindings[i].Origin == core.OriginCore
	if byOperator && !slices.ContainsFunc(a.client.VirtualBindings(queue), hasFilter) {
		return nil
	}
	stats, err := a.client.Stats(ctx, queue)
	if err == nil && stats.Consumers > 0 {
		err = fmt.Errorf("%w: a connected client has subscribed to %s through this binding, "+
			"and would not be told about this change; "+
			"stop the client, or use %s",
			core.ErrForbidden, filter, printable.Hint("broker", "connection", "close", "--queue", queue))
	}
	return err
}

// checkRequest applies checkInternal to a request that changes the queue in its path.
func (a *backend) checkRequest(r *http.Request) error {
	if readOnly(r) {
		return nil
	}
	err := a.checkInternal(r.Context(), callerOf(r).action, r.PathValue("queue"))
	if errors.Is(err, core.ErrNoQueue) {
		return nil // the handler reports this, or deletes a session that has no queue yet
	}
	return err
}
