package admin

import (
	"testing"

	"github.com/leasemq/broker/internal/definitions"
)

func TestWhichPermissionChangesWidenAccess(t *testing.T) {
	type permission = definitions.Permission
	allow := []string{"queue read q"}
	deny := []string{"queue deny q"}
	ann := []string{"ann"}
	for name, c := range map[string]struct {
		old, next permission
		widens    bool
	}{
		"an allow rule is added":   {permission{}, permission{Rules: allow}, true},
		"an allow rule is removed": {permission{Rules: allow}, permission{}, false},
		"a deny rule is added":     {permission{}, permission{Rules: deny}, false},
		"a deny rule is removed":   {permission{Rules: deny}, permission{}, true},
		"a member joins":           {permission{}, permission{Members: ann}, true},
		"a member leaves":          {permission{Rules: allow, Members: ann}, permission{Rules: allow}, false},
		"a member escapes a deny":  {permission{Rules: deny, Members: ann}, permission{Rules: deny}, true},
	} {
		if values, widens := comparePermissions(c.old, c.next); widens != c.widens || len(values) != 1 {
			t.Errorf("%s: got %v, widens=%v", name, values, widens)
		}
	}
}
