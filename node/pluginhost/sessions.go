package pluginhost

import (
	"context"

	"github.com/leasemq/broker/plugins"
)

// SessionManagers returns the running frontends that store sessions. The map's keys are plugin names.
func (s *Set) SessionManagers() map[string]plugins.SessionManager {
	managers := map[string]plugins.SessionManager{}
	for p, m := range Implementing[plugins.SessionManager](s.enabled) {
		if len(p.listeners) > 0 {
			managers[p.name] = guardedSessions{p, m}
		}
	}
	return managers
}

// guardedSessions wraps a plugin's SessionManager. If one of its methods panics, the caller gets an error instead.
type guardedSessions struct {
	plugin *Plugin
	inner  plugins.SessionManager
}

func (g guardedSessions) Sessions(ctx context.Context, after string, visit func(plugins.Session) bool) error {
	return g.plugin.Call("Sessions", func() error { return g.inner.Sessions(ctx, after, visit) })
}

func (g guardedSessions) DeleteSession(ctx context.Context, id string) error {
	return g.plugin.Call("DeleteSession", func() error { return g.inner.DeleteSession(ctx, id) })
}
