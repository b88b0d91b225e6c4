package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

// SessionList is one page of sessions, sorted by ID.
type SessionList struct {
	Sessions []Session `json:"sessions"`
	Next     string    `json:"next,omitempty"` // "after" parameter for the next page; empty on the last page
}

// Session describes a persistent session or a durable subscription.
type Session struct {
	// ID identifies the session. If the session has an internal queue, the queue has this name.
	ID            string    `json:"id"`
	Protocol      string    `json:"protocol"`
	User          string    `json:"user,omitempty"`
	ClientID      string    `json:"client_id,omitempty"`
	Connected     bool      `json:"connected"`
	ExpiresAt     time.Time `json:"expires_at,omitzero"`
	Subscriptions int       `json:"subscriptions"`
	Topics        []string  `json:"topics"`   // topic filters of the first 20 subscriptions
	Messages      int64     `json:"messages"` // includes the unacknowledged messages
	Unacked       int64     `json:"unacked"`
}

// sessions maps frontend names to their session managers. Its methods serve the API routes for persistent sessions.
type sessions map[string]plugins.SessionManager

func (ss sessions) list(a *backend, r *http.Request) (int, any, error) {
	limit, err := queryInt(r, "limit", defaultClientPage, maxClientPage)
	if err != nil {
		return 0, nil, err
	}
	filter := parseClientFilter(r.URL.Query())
	var list SessionList
	for protocol, manager := range ss {
		if filter.protocol != "" && filter.protocol != protocol {
			continue
		}
		// Collect limit+1 sessions from each frontend. The extra session shows whether there is a next page.
		full := len(list.Sessions) + limit
		err := manager.Sessions(r.Context(), r.URL.Query().Get("after"), func(s plugins.Session) bool {
			if filter.matchesClient(protocol, s.User, s.ClientID) {
				list.Sessions = append(list.Sessions, Session{
					ID: s.ID, Protocol: protocol, User: s.User, ClientID: s.ClientID, Connected: s.Connected,
					ExpiresAt: fromMillis(s.Expires), Topics: s.Topics,
				})
			}
			return len(list.Sessions) <= full
		})
		if err != nil {
			return 0, nil, err
		}
	}
	slices.SortFunc(list.Sessions, func(a, b Session) int { return cmp.Compare(a.ID, b.ID) })
	if len(list.Sessions) > limit {
		list.Sessions, list.Next = list.Sessions[:limit], list.Sessions[limit-1].ID
	}
	for i := range list.Sessions {
		if err := list.Sessions[i].addQueue(r.Context(), a.client); err != nil && !errors.Is(err, core.ErrNoQueue) {
			return 0, nil, err
		}
	}
	return http.StatusOK, list, nil
}

// addQueue reads the bindings and message counts of the session's queue, and adds them to s.
func (s *Session) addQueue(ctx context.Context, client *core.Client) error {
	bindings, bindingsErr := client.Bindings(ctx, s.ID, "", core.MaxQueueBindings)
	for i := range bindings {
		s.Topics = append(s.Topics, bindings[i].Filter)
	}
	slices.Sort(s.Topics)
	s.Subscriptions, s.Topics = len(s.Topics), slices.Clone(s.Topics[:min(len(s.Topics), maxListedSubscriptions)])
	stats, statsErr := client.Stats(ctx, s.ID)
	s.Messages, s.Unacked = stats.Messages, stats.InFlight
	return cmp.Or(bindingsErr, statsErr)
}

func (ss sessions) delete(_ *backend, r *http.Request) (int, any, error) {
	return http.StatusNoContent, nil, ss.deleteByID(r.Context(), r.PathValue("session"))
}

func (ss sessions) deleteByID(ctx context.Context, id string) error {
	for _, manager := range ss {
		if err := manager.DeleteSession(ctx, id); !errors.Is(err, plugins.ErrNoSession) {
			return err
		}
	}
	return fmt.Errorf("%w: %s", plugins.ErrNoSession, id)
}
