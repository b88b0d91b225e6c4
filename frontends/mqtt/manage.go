package mqtt

import (
	"context"
	"errors"
	"net/url"
	"path"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/plugins"
)

// Sessions implements [plugins.SessionManager]. It lists the persistent sessions.
func (p *Plugin) Sessions(ctx context.Context, after string, visit func(plugins.Session) bool) error {
	server := p.server.Load()
	if server == nil {
		return core.ErrNotPrimary
	}
	store := server.sessions
	start := ""
	if key, ok := strings.CutPrefix(after, state.Queue("")); ok {
		start = state.Name(key)
	} else if after > state.Queue("") {
		return nil
	}
	return store.client.Records(ctx, state.Prefix, start, func(name string, value []byte) bool {
		out := plugins.Session{ID: state.Queue(strings.TrimPrefix(name, state.Prefix))}
		rec, err := state.Decode(value)
		if err != nil {
			return visit(out) // list an unreadable session too, so that the operator can delete it
		}
		if rec.Expiry == 0 && !rec.HasQueue {
			return true // skip a non-persistent session, which has a record only to store its will
		}
		out.User = rec.Principal
		out.ClientID = rec.ClientID
		out.Connected = store.registry.holder(rec.Key()) != nil
		if !out.Connected && store.expiry(rec) != neverExpires {
			out.Expires = store.deadline(rec)
		}
		for _, sub := range rec.Subs {
			out.Topics = append(out.Topics, sub.Filter)
			if sub.QoS == 0 {
				out.QoS0Topics = append(out.QoS0Topics, sub.Filter)
			}
		}
		return visit(out)
	})
}

// DeleteSession implements [plugins.SessionManager]. It ends a persistent session. As whenever a session ends, a
// pending will is published.
func (p *Plugin) DeleteSession(ctx context.Context, id string) error {
	key, ok := strings.CutPrefix(id, state.Queue(""))
	if !ok {
		return plugins.ErrNoSession
	}
	server := p.server.Load()
	if server == nil {
		return core.ErrNotPrimary
	}
	store := server.sessions
	load := func() (*state.Session, error) {
		rec, err := store.load(ctx, key)
		var named state.Session // a name that does not unescape stays empty, and the keys then differ
		user, clientID := path.Split(key)
		named.Principal, _ = url.PathUnescape(strings.TrimSuffix(user, "/"))
		named.ClientID, _ = url.PathUnescape(clientID)
		if errors.Is(err, state.ErrCorrupt) && named.Key() == key {
			return &named, nil
		}
		return rec, err
	}
	rec, err := load()
	if err != nil {
		return err
	} else if rec == nil {
		return plugins.ErrNoSession
	}
	claim := store.registry.seize(key)
	defer store.registry.release(claim)
	// Locking the client ID disconnected the client, if it was online. A disconnect can change or delete the session's
	// record, so load the record again.
	if rec, err = load(); rec != nil {
		_, err = store.resumeOrErase(context.WithoutCancel(ctx), rec, true)
	}
	return err
}
