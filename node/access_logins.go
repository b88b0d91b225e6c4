package node

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// credentialKinds lists the kinds of definitions with which a client logs in.
var credentialKinds = []definitions.Kind{definitions.KindAccessKey, definitions.KindUser}

// securingKinds lists the kinds whose first entry makes the admin API require a login.
func (n *Node) securingKinds() []definitions.Kind {
	if n.config.Dev {
		return []definitions.Kind{definitions.KindRole}
	}
	return append([]definitions.Kind{definitions.KindRole}, credentialKinds...)
}

// secure makes the admin API, and every listener without allow_anonymous, require a login from now on. It is called when
// the broker has credentials of any kind, and does nothing in development mode. The caller must then close the revoked
// connections and admin requests.
func (a *accessState) secure() {
	if a.node.config.Dev || a.secured.Swap(true) {
		return
	}
	a.node.admin.SetRoles(nil) // turns on authentication
	a.closeWithoutLogins()
}

// requiresLogin reports whether the listeners that use the authenticators refuse anonymous clients.
func (a *accessState) requiresLogin() bool { return a.secured.Load() || a.node.plugins.AuthRequired() }

// RefusesAnonymous implements core.Users.
func (a *accessState) RefusesAnonymous() bool {
	return a.secured.Load() && len(a.node.openListeners()) == 0
}

// checksAdminLogins reports whether the admin API refuses anonymous clients.
func (a *accessState) checksAdminLogins() bool {
	return a.secured.Load() || a.enforces(definitions.KindRole)
}

// guardWithoutLogins returns ln unchanged, unless its frontend has no logins. Such a listener serves clients only until
// the broker is secured, or with allow_anonymous.
func (a *accessState) guardWithoutLogins(ln net.Listener, p *pluginhost.Plugin, l plugins.Listener) net.Listener {
	if usesDefinitions(p, l) || l.OwnAuth {
		return ln
	}
	tracked := frontends.NewListener(ln, frontends.Limits{}, a.node.log)
	a.withoutLogins.Store(l.Name, tracked)
	warnings := frontends.NewSampledLogger(l.Name, "connection refused", a.node.log)
	return filteredListener{tracked, func(c net.Conn) bool {
		closed := a.closedWithoutLogins(l.Name)
		if closed {
			warnings.Warn(c.RemoteAddr(), "reason", "the broker requires a login, but plugin "+p.Name()+
				" checks none; to admit anyone, set listeners."+l.Name+".allow_anonymous")
		}
		return !closed
	}}
}

// closedWithoutLogins reports whether a listener whose frontend has no logins must refuse its clients.
func (a *accessState) closedWithoutLogins(listener string) bool {
	allowed := a.node.config.AllowsAnonymous(listener) && !a.node.anonymousRevoked(listener)
	return a.secured.Load() && !allowed
}

// closeWithoutLogins closes the connections of the listeners for which closedWithoutLogins is true.
func (a *accessState) closeWithoutLogins() {
	for name, ln := range a.withoutLogins.Range {
		if a.closedWithoutLogins(name.(string)) {
			ln.(*frontends.Listener).CloseConns()
		}
	}
}

const anonymousSessionsEffect = "clients that log in cannot resume the sessions and durable subscriptions that " +
	"they made without a login; drain those first, and delete them afterward with 'broker session rm'"

// secures reports whether the plan adds the broker's first credential outside development mode.
func (p *accessPlan) secures() bool {
	addsCredentials := p.added[definitions.KindUser] || p.added[definitions.KindAccessKey]
	return addsCredentials && !p.current.node.config.Dev && !p.current.secured.Load()
}

// securingEffects describes who is cut off if the plan adds the broker's first credential.
func (p *accessPlan) securingEffects(ctx context.Context) (effects []string) {
	n := p.current.node
	if !p.secures() {
		return nil
	}
	if names := n.closingListeners(); len(names) > 0 {
		effects = append(effects, "the first credential closes these listeners to clients without a login: "+
			strings.Join(names, ", ")+"; SQS and SNS clients need an access key, and the others a password; "+
			"to keep a listener open, first set listeners.NAME.allow_anonymous")
	}
	if count := n.conns.countAnonymous(); count > 0 {
		effects = append(effects, fmt.Sprintf("anonymous connections that are closed: %d", count))
	}
	if sessions := n.anonymousSessions(ctx); len(sessions) > 0 {
		effects = append(effects, anonymousSessionsEffect+": "+strings.Join(sessions, ", "))
	}
	if !p.requiresAdminLogin() {
		effects = append(effects, "the admin API, its /metrics and the console require a login; "+
			"unless the credential comes from a reload, an administrator with a password is added, which is shown once")
	}
	return effects
}

// closingListeners returns the names of the listeners that admit anonymous clients only until the broker is secured.
func (n *Node) closingListeners() (names []string) {
	for _, p := range n.plugins.Enabled() {
		for _, l := range p.Listeners() {
			if !n.config.AllowsAnonymous(l.Name) && !n.config.RequiresLogin(l.Name) {
				names = append(names, l.Name)
			}
		}
	}
	return names
}

// anonymousSessions returns the quoted IDs of the first sessions that have no user. A last entry says if there may be more.
func (n *Node) anonymousSessions(ctx context.Context) (ids []string) {
	if n.term.Load() == nil {
		return nil
	}
	complete := true
	for _, manager := range n.plugins.SessionManagers() {
		err := manager.Sessions(ctx, "", func(s plugins.Session) bool {
			switch {
			case s.User != "":
			case len(ids) < inspect.MaxStopped:
				ids = append(ids, fmt.Sprintf("%.200q", s.ID))
			default:
				complete = false
				return false
			}
			return true
		})
		complete = complete && err == nil
	}
	slices.Sort(ids)
	if !complete {
		ids = append(ids, "and any others that 'broker session ls' shows")
	}
	return ids
}

// countAnonymous returns the number of connections that have no user, on listeners without allow_anonymous.
func (r *connRegistry) countAnonymous() (count int) {
	for _, c := range r.list() {
		e := c.(*connEntry)
		allowed := e.socket != nil && e.socket.AllowsAnonymous()
		if e.user == "" && !allowed {
			count++
		}
	}
	return count
}
