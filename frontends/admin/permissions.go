package admin

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/internal/definitions"
)

func apiPermission(e definitions.Entry) Permission {
	p := definitions.Decode[definitions.Permission](e)
	return Permission{Name: e.Name, Rules: p.Rules, Members: p.Members, Source: versionedSource(e)}
}

func (p Permission) op() definitions.Op {
	return definitions.Put(definitions.KindPermission, p.Name, definitions.Permission{Rules: p.Rules, Members: p.Members})
}

func (d definitionsAPI) listPermissions(r *http.Request) (any, error) {
	permissions, next, err := listDefinitions(d, r, apiPermission, definitions.KindPermission)
	return PermissionList{permissions, next}, err
}

func (d definitionsAPI) putPermission(a *backend, r *http.Request, b []byte) (any, error) {
	var p Permission
	if err := decodeNamed(r, b, &p, &p.Name); err != nil {
		return nil, err
	}
	return d.put(a, r, p.op())
}

func (d definitionsAPI) testPermission(_ *backend, r *http.Request, b []byte) (any, error) {
	callerOf(r).dryRun = true
	var test AccessTest
	if err := decode(b, &test); err != nil {
		return nil, err
	}
	// A decision refers to rules by line, so write the client's rules as an ACL file for all users.
	text, byLine := []string{"user *"}, map[int]Permission{}
	for _, p := range d.permissionsOf(test) {
		for _, rule := range p.Rules {
			text = append(text, rule)
			byLine[len(text)] = Permission{Name: p.Name, Rules: []string{rule}, Source: p.Source}
		}
	}
	policy, err := access.Parse(strings.NewReader(strings.Join(text, "\n")))
	if err != nil {
		return nil, err
	}
	switch decision, err := test.Decide(policy, func(line int) Permission { return byLine[line] }); {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", errBadRequest, err)
	case d.has(definitions.KindDisabled, test.User):
		return AccessDecision{Reason: "the user is disabled"}, nil
	case !d.enforcer.Enforces(definitions.KindPermission):
		return AccessDecision{Allowed: true, Reason: "the broker has no ACL"}, nil
	default:
		return decision, nil
	}
}

// permissionsOf returns the permissions that apply to the client of a test.
func (d definitionsAPI) permissionsOf(test AccessTest) (found []Permission) {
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
		if !isGroup || slices.Contains(test.Groups, group) || slices.Contains(p.Members, test.User) || slices.Contains(p.Members, "*") {
			found = append(found, p)
		}
	}
	return found
}

// Decide runs the test against a parsed ACL file. The rule function describes the rule on a line of that file.
func (t AccessTest) Decide(policy *access.Policy, rule func(line int) Permission) (AccessDecision, error) {
	d, err := t.explain(policy.Of(t.User, t.ClientID, t.Groups...))
	out := AccessDecision{Allowed: d.Allowed, Filtered: d.Filtered}
	for _, line := range d.Lines {
		out.Deciding = append(out.Deciding, rule(line))
	}
	if !d.Allowed && len(d.Lines) == 0 {
		out.Reason = "no rule allows it"
	}
	return out, err
}

func (t AccessTest) explain(rights *access.Rights) (d access.Decision, err error) {
	verb := map[string]access.Verb{"read": access.Read, "write": access.Write, "manage": access.Manage}[t.Permission]
	switch {
	case t.Permission == "bridge" && t.Resource+t.Name == "":
		return rights.ExplainBridge(), nil
	case verb == 0:
		return d, fmt.Errorf("invalid permission %q: use read, write or manage", t.Permission)
	case t.Resource == "queue":
		return rights.ExplainQueue(verb, t.Name), nil
	case t.Resource != "topic":
		return d, fmt.Errorf("invalid resource type %q: use topic or queue", t.Resource)
	case match.CheckFilter(t.Name) != nil, verb != access.Read && match.CheckTopic(t.Name) != nil:
		return d, fmt.Errorf("invalid topic %q: wildcards must be whole levels, and are allowed only with read", t.Name)
	}
	if verb == access.Read {
		err = match.CheckFilterSyntax(t.Name)
	}
	return rights.ExplainTopic(verb, t.Name), err
}
