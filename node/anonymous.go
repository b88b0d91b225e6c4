package node

import (
	"maps"
	"reflect"
	"slices"

	"github.com/leasemq/broker/configs"
)

// A reload can close a listener to anonymous clients, and undo that. Opening one that started closed needs a restart, because
// only a start checks whether the listener may be open.

// revokedListeners returns the sorted names of the listeners that have admitted anonymous clients since the start, and that
// next closes to them.
func (n *Node) revokedListeners(next configs.Config) (names []string) {
	started := n.config
	for name := range next.Listeners {
		if next.RequiresLogin(name) && !started.RequiresLogin(name) {
			names = append(names, name)
		}
	}
	for _, name := range anonymousListeners(started) {
		if next.Listeners[name].AllowAnonymous == nil && n.access.Authenticates() {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// anonymousRevoked reports whether a reload has closed the named listener to anonymous clients.
func (n *Node) anonymousRevoked(listener string) bool {
	return slices.Contains(*n.reloads.revoked.Load(), listener)
}

// openListeners returns the sorted names of the listeners whose allow_anonymous is in effect.
func (n *Node) openListeners() []string {
	return slices.DeleteFunc(anonymousListeners(n.config), n.anonymousRevoked)
}

// mergeReloaded is like reloadState.merge, but counts the closing of listeners as a change that needs no restart.
func (n *Node) mergeReloaded(
	next configs.Config, failed map[string]bool,
) (applied configs.Config, changed, needRestart []string) {
	revoked := n.revokedListeners(next)
	listeners := map[string]configs.Listener{}
	maps.Copy(listeners, next.Listeners)
	for _, name := range revoked {
		started, existed := n.config.Listeners[name]
		l := listeners[name]
		l.AllowAnonymous = started.AllowAnonymous
		listeners[name] = l
		if !existed && reflect.ValueOf(l).IsZero() {
			delete(listeners, name)
		}
	}
	if len(revoked) > 0 {
		next.Listeners = listeners
	}
	applied, changed, needRestart = n.reloads.merge(next, failed)
	if !slices.Equal(revoked, *n.reloads.revoked.Load()) {
		changed = append(changed, "listeners")
	}
	return applied, changed, needRestart
}
