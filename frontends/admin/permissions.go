package admin

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
)

func apiPermission(e definitions.Entry) adminapi.Permission {
	p := definitions.Decode[definitions.Permission](e)
	return adminapi.Permission{Name: e.Name, Rules: p.Rules, Members: p.Members, Source: versionedSource(e)}
}

func permissionOp(p adminapi.Permission) definitions.Op {
	return definitions.Put(definitions.KindPermission, p.Name,
		definitions.Permission{Rules: p.Rules, Members: p.Members})
}

// addRulesOp returns the Op that adds rules to a permission. It fails if another request changes the permission first.
func (d definitionsAPI) addRulesOp(name string, rules []string) definitions.Op {
	stored, exists := d.store.Get(definitions.KindPermission, name)
	p := apiPermission(stored)
	p.Name = name
	for _, rule := range rules {
		if !slices.Contains(p.Rules, rule) {
			p.Rules = append(p.Rules, rule)
		}
	}
	op := permissionOp(p)
	op.Create = !exists
	op.IfVersion = stored.Version
	return op
}

func (d definitionsAPI) listPermissions(_ *backend, r *http.Request) (adminapi.PermissionList, error) {
	permissions, next, count, err := listDefinitions(d, r, apiPermission, definitions.KindPermission)
	return adminapi.PermissionList{Permissions: permissions, Next: next, Count: count}, err
}

func (d definitionsAPI) putPermission(
	a *backend, r *http.Request, b rawBody[adminapi.Permission],
) (adminapi.Applied, error) {
	var p adminapi.Permission
	if err := decodeNamed(r, b, &p, &p.Name); err != nil {
		return adminapi.Applied{}, err
	}
	if err := d.checkNewRules(r.Context(), a, p.Name, p.Rules); err != nil {
		return adminapi.Applied{}, err
	}
	return d.changeEntry(a, r, permissionOp(p))
}

// checkNewRules applies checkSpelling to the queue rules that a permission does not have yet.
func (d definitionsAPI) checkNewRules(ctx context.Context, a *backend, permission string, rules []string) error {
	stored, _ := d.store.Get(definitions.KindPermission, permission)
	queues := func(rules []string) (names []string) {
		for _, rule := range rules {
			if name := access.RuleName(rule); !name.Topic {
				names = append(names, name.Text)
			}
		}
		return names
	}
	return a.checkSpelling(ctx, queues(rules), queues(apiPermission(stored).Rules))
}

func (d definitionsAPI) testPermission(
	_ *backend, r *http.Request, test adminapi.AccessTest,
) (adminapi.AccessDecision, error) {
	callerOf(r).dryRun = true
	decision, err := d.decide(test)
	clients := d.enforcer.AnonymousClients()
	if err != nil || clients == "" {
		return decision, err
	}
	test.User = ""
	test.Groups = nil
	switch anonymous, _ := d.decide(test); {
	case anonymous.Allowed == decision.Allowed:
	case anonymous.Allowed:
		decision.Warnings = append(decision.Warnings, clients+" are anonymous, and anonymous clients are allowed")
	case !d.enforcer.Authenticates():
		decision.Warnings = append(decision.Warnings,
			"all clients are anonymous until you add a user or an access key, and anonymous clients are denied")
	}
	return decision, nil
}

func (d definitionsAPI) decide(test adminapi.AccessTest) (none adminapi.AccessDecision, _ error) {
	// A decision refers to rules by line, so write the client's rules as an ACL file for all users.
	text := []string{"user *"}
	byLine := map[int]adminapi.Permission{}
	for _, p := range d.permissionsOf(test) {
		for _, rule := range p.Rules {
			text = append(text, rule)
			byLine[len(text)] = adminapi.Permission{Name: p.Name, Rules: []string{rule}, Source: p.Source}
		}
	}
	policy, err := access.ParseStored(strings.NewReader(strings.Join(text, "\n")))
	if err != nil {
		return none, err
	}
	switch decision, err := test.Decide(policy, func(line int) adminapi.Permission { return byLine[line] }); {
	case err != nil:
		return none, fmt.Errorf("%w: %w", errBadRequest, err)
	case d.has(definitions.KindDisabled, test.User):
		return adminapi.AccessDecision{Reason: "the user is disabled"}, nil
	case !d.enforcer.Enforces(definitions.KindPermission):
		return adminapi.AccessDecision{Allowed: true, Reason: "the broker has no ACL", Warnings: decision.Warnings}, nil
	default:
		decision.Warnings = append(decision.Warnings, test.RuleHints(text)...)
		return decision, nil
	}
}

// permissionsOf returns the permissions that apply to the client of a test.
func (d definitionsAPI) permissionsOf(test adminapi.AccessTest) (found []adminapi.Permission) {
	own := "user:" + test.User
	if test.User == "" {
		own = "anonymous"
	}
	for _, e := range d.store.List(definitions.KindPermission) {
		group, isGroup := strings.CutPrefix(e.Name, "group:")
		if !isGroup && e.Name != own && e.Name != "user:*" && e.Name != "pattern" {
			continue
		}
		p := apiPermission(e)
		if !isGroup ||
			slices.Contains(test.Groups, group) ||
			slices.Contains(p.Members, test.User) ||
			slices.Contains(p.Members, "*") {
			found = append(found, p)
		}
	}
	return found
}
