package core

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/match"
)

// Release 0.1.0 stored no user for what an anonymous client set up while there was no ACL, and none for what an operator set
// up. Such a binding, subscription or rule is unattributed. Stopping it could lose an operator's messages, so it keeps
// running, and is reported until an operator adopts or deletes it. Only a webhook pauses, because it may reach a stranger; see
// Webhook.

// findUnattributed lists the unattributed bindings, subscriptions and rules that anonymous clients could not create now.
func (e *Engine) findUnattributed(ctx context.Context) (found inspect.Stopped, _ error) {
	anonymous := e.actAs(access.User{})
	services, err := e.userServices()
	if err != nil {
		return found, err
	}
	for _, s := range services {
		for _, description := range s.Unattributed(anonymous) {
			found.Add(description)
		}
	}
	for _, b := range e.bindings.withoutUsers() {
		allowed := anonymous.mayRead(b.Filter) && anonymous.check(access.Write, b.Queue) == nil
		if !allowed && e.boundByClient(b) {
			found.Add(fmt.Sprintf("the binding of queue %.200q to topic %.200q", b.Queue, match.HideToken(b.Filter)))
		}
	}
	err = record.WalkQueues(e.store, func(qid QID) error {
		if rec := record.ReadIfGranted(e.store, qid, true); rec != nil && rec.Anonymous() {
			for _, to := range rec.Config.Destinations(rec.Name) {
				known := rec.GrantFor(to) != nil || slices.Contains(rec.Adopted, to)
				if !known && anonymous.checkForward(rec.Name, to) != nil {
					found.Add(describeRule(rec, to))
				}
			}
		}
		return cmp.Or(ctx.Err(), e.life.CheckServing())
	})
	return found, err
}

// withoutUsers returns the stored bindings that the ACL does not restrict.
func (t *bindingTable) withoutUsers() (all []*binding) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, of := range t.byQueue {
		for _, b := range of {
			if b.users == nil && b.stored() {
				all = append(all, b)
			}
		}
	}
	return all
}

// boundByClient reports whether a client seems to have bound an ordinary queue. An operator adopts the binding by creating it
// again, which changes its origin. The frontend of an internal queue checks each delivery instead.
func (e *Engine) boundByClient(b *binding) bool {
	if e.names.reservedQueue(b.Queue) || b.Origin.IsOperator() {
		return false
	}
	if !b.Origin.IsCore() {
		return true
	}
	// The core binds the consumer queue of a virtual topic for whoever creates the queue.
	sameFilter := func(virtual Binding) bool { return virtual.Filter == b.Filter }
	if !slices.ContainsFunc(e.names.appendVirtualBindings(nil, b.Queue), sameFilter) {
		return false
	}
	rec, err := e.queueRecord(b.Queue)
	return err == nil && rec.Anonymous()
}

// recordAdopted sets rec.Adopted, after rec.Grants. An operator adopts a rule by setting or changing it.
func (c *Client) recordAdopted(rec, old *record.Queue) {
	rec.Adopted = nil
	if old == nil || !rec.Anonymous() {
		return
	}
	for _, to := range rec.Config.Destinations(rec.Name) {
		chosen := !slices.Contains(old.Config.Destinations(old.Name), to) || setsRule(to, rec, old)
		adopts := c.principal.Broker && chosen
		if rec.GrantFor(to) == nil && (adopts || slices.Contains(old.Adopted, to)) {
			rec.Adopted = append(rec.Adopted, to)
		}
	}
}
