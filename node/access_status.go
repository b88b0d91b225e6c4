package node

import (
	"fmt"
	"slices"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
)

// checks says which checks are on. It returns nil on a cluster node that does not have the definitions yet.
func (a *accessState) checks() *adminapi.Checks {
	n := a.node
	if n.config.Clustered() && !n.definitions.Loaded() {
		return nil
	}
	return &adminapi.Checks{
		Logins:         a.requiresLogin(),
		AccessKeys:     a.enforces(definitions.KindAccessKey) || a.secured.Load(),
		ACL:            a.enforces(definitions.KindPermission),
		AdminLogins:    a.checksAdminLogins(),
		AllowAnonymous: n.openListeners(),
	}
}

// servesSQS reports whether the frontend that checks access keys is enabled.
func (a *accessState) servesSQS() bool {
	sqs, _ := a.node.plugins.CredentialStore(definitions.KindAccessKey)
	return slices.Contains(a.node.plugins.Enabled(), sqs)
}

// anonymousClients names clients that are admitted without a user, or returns "" if there are none.
func (a *accessState) anonymousClients() string {
	switch {
	case !a.requiresLogin():
		return "while logins are off, clients without an access key or a certificate"
	case a.servesSQS() && !a.enforces(definitions.KindAccessKey) && !a.secured.Load():
		return "while access keys are off, SQS and SNS clients"
	case len(a.node.openListeners()) > 0:
		return "with allow_anonymous, clients without credentials"
	}
	return ""
}

// emptyChecks warns about each check that is on and has no entries.
func (a *accessState) emptyChecks() (warnings []string) {
	for _, check := range definitions.ClientChecks() {
		if a.needsEntries(check.Kind) && a.node.definitions.Count(check.Kind) == 0 {
			warnings = append(warnings, a.emptyCheckText(check))
		}
	}
	return warnings
}

// emptiedChecks warns about each check whose last entry the plan removes.
func (p *accessPlan) emptiedChecks() (warnings []string) {
	a := p.current
	for _, check := range definitions.ClientChecks() {
		changed := len(p.byKind[check.Kind])
		removesAll := changed > 0 && !p.added[check.Kind] && changed == a.node.definitions.Count(check.Kind)
		if removesAll && a.needsEntries(check.Kind) {
			warnings = append(warnings, a.emptyCheckText(check))
		}
	}
	return warnings
}

// needsEntries reports whether this node refuses its clients if there are no entries of a kind.
func (a *accessState) needsEntries(kind definitions.Kind) bool {
	switch {
	case !a.enforces(kind), a.node.config.Cluster.Witness:
		return false
	case kind == definitions.KindUser:
		return !a.node.plugins.HasExternalLogins()
	case kind == definitions.KindAccessKey:
		return a.servesSQS()
	}
	return true
}

func (a *accessState) emptyCheckText(check definitions.ClientCheck) string {
	text := fmt.Sprintf("the %s check stays on with no %s, so %s; run '%s'",
		check.Name, check.Entries, check.Empty, check.Add)
	switch c := a.node.config; {
	case c.Clustered():
		return text
	case a.node.definitions.HasFile(check.Kind):
		text += ", or restart without " + settingOf(check.Kind)
		if c.Storage.InMemory {
			return text
		}
		return text + " and see 'broker store disable-check --help'"
	case c.Storage.InMemory:
		return text
	}
	return text + ", or see 'broker store disable-check --help'"
}
