package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/plugins"
)

// sessions maps frontend names to their session managers. Its methods serve the API routes for persistent sessions.
type sessions map[string]plugins.SessionManager

func (ss sessions) list(a *backend, r *http.Request) (adminapi.SessionList, error) {
	p, err := newPager[*adminapi.Session](r, maxClientPage, "id", "messages", "unacked")
	if err != nil {
		return adminapi.SessionList{}, err
	}
	state := r.URL.Query().Get("state")
	if state != "" && state != "connected" && state != "offline" {
		return adminapi.SessionList{}, fmt.Errorf("%w: invalid state %.100q: use connected or offline",
			errBadRequest, state)
	}
	var scores queueScores
	if p.sort != "id" {
		order := strings.Replace(p.sort, "unacked", "in_flight", 1)
		if scores, err = a.scoreQueues(r.Context(), order, "", "", a.client.ReservedQueue); err != nil {
			return adminapi.SessionList{}, err
		}
	}
	filter := parseClientFilter(r.URL.Query())
	for protocol, manager := range ss {
		if filter.protocol != "" && filter.protocol != protocol {
			continue
		}
		err := manager.Sessions(r.Context(), p.start(), func(s plugins.Session) bool {
			if !p.matches(s.ID, s.User, s.ClientID, protocol) || !filter.matchesClient(protocol, s.User, s.ClientID) {
				return true
			}
			if state != "" && s.Connected != (state == "connected") {
				return true
			}
			return p.add(listKey{scores[s.ID], s.ID}, &adminapi.Session{
				ID: s.ID, Protocol: protocol, User: s.User, ClientID: s.ClientID, Connected: s.Connected,
				ExpiresAt: fromMillis(s.Expires), Topics: s.Topics, QoS0Topics: s.QoS0Topics,
			})
		})
		if err != nil {
			return adminapi.SessionList{}, err
		}
	}
	page, next, count := p.page()
	list := adminapi.SessionList{Next: next, Count: count}
	for _, s := range page {
		if err := addQueueCounts(r.Context(), s, a.client); err != nil && !errors.Is(err, core.ErrNoQueue) {
			return adminapi.SessionList{}, err
		}
		list.Sessions = append(list.Sessions, *s)
	}
	return list, nil
}

// addQueueCounts reads the bindings and message counts of the session's queue, and adds them to s.
func addQueueCounts(ctx context.Context, s *adminapi.Session, client *core.Client) error {
	bindings, bindingsErr := client.Bindings(ctx, s.ID, "", core.MaxQueueBindings)
	for i := range bindings {
		s.Topics = append(s.Topics, bindings[i].Filter)
		if bindings[i].Origin == core.OriginMQTT && bindings[i].Options.Selector == core.SelectNothing {
			s.QoS0Topics = append(s.QoS0Topics, bindings[i].Filter)
		}
	}
	slices.Sort(s.Topics)
	s.Subscriptions = len(s.Topics)
	s.Topics = slices.Clone(s.Topics[:min(len(s.Topics), maxListedSubscriptions)])
	s.QoS0Topics = slices.DeleteFunc(s.QoS0Topics, func(filter string) bool { return !slices.Contains(s.Topics, filter) })
	stats, statsErr := client.Stats(ctx, s.ID)
	s.Messages = stats.Messages
	s.Unacked = stats.InFlight - stats.Backoff
	return cmp.Or(bindingsErr, statsErr)
}

func (ss sessions) delete(_ *backend, r *http.Request) (adminapi.None, error) {
	return nil, ss.deleteByID(r.Context(), r.PathValue("session"))
}

func (ss sessions) deleteByID(ctx context.Context, id string) error {
	for _, manager := range ss {
		if err := manager.DeleteSession(ctx, id); !errors.Is(err, plugins.ErrNoSession) {
			return err
		}
	}
	return fmt.Errorf("%w: %s", plugins.ErrNoSession, id)
}
