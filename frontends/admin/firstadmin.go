package admin

import (
	"context"
	"fmt"
	"net/http"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
)

// addFirstAdmin gives the caller a login if the change that it has just stored has closed the admin API to it. A failure is
// only a warning, because that change has succeeded, and the node's local token remains.
func (d definitionsAPI) addFirstAdmin(r *http.Request, out *adminapi.Outcome) {
	c := callerOf(r)
	if !c.open || !d.loginRequired() || d.enforcer.Enforces(definitions.KindRole) {
		return
	}
	name := definitions.FirstAdmin
	for i := 2; d.isInUse(name); i++ {
		name = fmt.Sprintf("%s-%d", definitions.FirstAdmin, i)
	}
	user, password, err := d.passwordOp(name, "")
	if err == nil {
		user.Create = true
		ops := append(roleOps(name, adminapi.RoleAdmin.String()), user)
		err = d.apply(r.Context(), c, out, ops)
	}
	if err != nil {
		out.Warnings = append(out.Warnings, fmt.Sprintf("the admin API now requires a login, but no administrator "+
			"was added (%v); run 'broker user add NAME --role admin' as the broker's system user", err))
		return
	}
	out.AdminLogin = &adminapi.AdminLogin{User: name, Password: password}
}

// isInUse reports whether anything is defined for a user's name.
func (d definitionsAPI) isInUse(name string) bool {
	return d.user(name).Source != nil || len(d.keysOf(name)) > 0 || d.has(definitions.KindPermission, "user:"+name)
}

// apply stores ops for a caller, and notes in out where they are not in effect yet.
func (d definitionsAPI) apply(ctx context.Context, c *caller, out *adminapi.Outcome, ops []definitions.Op) error {
	result, err := d.store.Apply(definitions.WithRemote(ctx, c.remote), c.principal.Name, ops...)
	out.PendingShards = result.PendingShards
	out.PendingNodes = result.PendingNodes
	return err
}
