package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/printable"
)

// deleteUser removes a user's credentials, and whatever a later user with the same name would inherit or restart. Deny rules
// and queued messages remain, because a token or certificate can still have that name.
func (d definitionsAPI) deleteUser(a *backend, r *http.Request) (adminapi.Applied, error) {
	u := d.user(r.PathValue("name"))
	grants := d.planGrantRemoval(u.Name)
	ops, err := d.credentialRemovals(a, r, u, len(grants.changes) > 0)
	if err != nil {
		return adminapi.Applied{}, err
	}
	ops = append(ops, grants.ops...)
	keepsWebhooks, err := queryFlag(r, "keep_webhooks")
	if err != nil {
		return adminapi.Applied{}, err
	}
	deleted, ofOperator, err := a.engine.Webhooks(u.Name)
	if err != nil {
		return adminapi.Applied{}, err
	}

	// Removing the credentials stops only the sessions that were made while the user had one of them.
	disables := !u.Disabled
	scans := disables && u.HasPassword && !grants.inFile
	var effects []string
	if scans {
		effects, disables = d.removalEffects(r.Context(), u.Name, ops)
	}
	if disables {
		ops = append(ops, definitions.Put(definitions.KindDisabled, u.Name, definitions.Disabled{}))
	}
	effects = append(effects, deleted.Lines("the change deletes ")...)
	if !keepsWebhooks {
		effects = append(effects, pauseEffects(u.Name, ofOperator)...)
	}
	d.enforcer = knownEffects{d.enforcer, u.Name, effects, scans}
	out, err := d.changeUser(a, r, u.Name, ops...)
	if errors.Is(err, definitions.ErrFromFile) || errors.Is(err, definitions.ErrNotFound) {
		return adminapi.Applied{}, fmt.Errorf("%w; to block the name for every login method, use 'broker user disable'",
			err)
	}
	if err != nil {
		return out, err
	}

	out.Warnings = append(out.Warnings, grants.changes...) // as with "broker acl rm", these need no confirmation
	if grants.inFile {
		out.Warnings = append(out.Warnings, "this name keeps its role or permissions that come from a file")
	}
	if disables {
		out.Warnings = append(out.Warnings, "this name is now disabled; to use it again, run 'broker user enable'")
	}
	if keepsWebhooks {
		out.Warnings = append(out.Warnings, ofOperator.Lines("the change keeps ")...)
	}
	if callerOf(r).dryRun {
		return out, nil
	}
	// This comes last, because the user could set up more until the removal had closed their connections.
	if err := a.retireUser(context.WithoutCancel(r.Context()), u.Name, keepsWebhooks); err != nil {
		return out, fmt.Errorf("the user is removed, but a new user with this name could restart its subscriptions; "+
			"repeat the request: %w", err)
	}
	return out, nil
}

// pauseEffects describes what the removal of an operator does to that operator's webhooks.
func pauseEffects(operator string, webhooks inspect.Stopped) []string {
	if webhooks.Total == 0 {
		return nil
	}
	return append(webhooks.Lines("the change pauses "), "the messages of paused webhooks wait until you run "+
		printable.Hint("broker", "sns", "resume", "--user", operator)+
		"; to keep the webhooks running instead, use --keep-webhooks (keep_webhooks=true)")
}

// retireUser stops what a removed user has set up. With keepsWebhooks, the caller takes over the user's webhooks as an operator.
func (a *backend) retireUser(ctx context.Context, user string, keepsWebhooks bool) error {
	if keepsWebhooks {
		successor := access.OperatorOf(ctx)
		if successor != nil && successor.Name == user {
			successor = nil
		}
		if err := a.engine.TransferWebhooks(ctx, user, successor); err != nil {
			return err
		}
	}
	return a.engine.RetireUser(ctx, user)
}

// adoptForUser restarts what former users with the same name have set up.
func (d definitionsAPI) adoptForUser(a *backend, r *http.Request) (adminapi.None, error) {
	name := r.PathValue("name")
	if !d.has(definitions.KindUser, name) && len(d.keysOf(name)) == 0 {
		return nil, fmt.Errorf("password or access key of user %.200q: %w", name, definitions.ErrNotFound)
	}
	found, err := a.engine.Adopt(context.WithoutCancel(r.Context()), name)
	if err == nil && !found {
		err = fmt.Errorf("subscriptions, rules or schedules of a former user %.200q: %w", name, definitions.ErrNotFound)
	}
	return nil, err
}

// credentialRemovals returns the ops that remove a user's password and access keys. They fail with ErrNotFound unless the name
// has one of these, or a grant, a subscription or a rule.
func (d definitionsAPI) credentialRemovals(
	a *backend, r *http.Request, u adminapi.User, hasGrants bool,
) (ops []definitions.Op, err error) {
	for _, id := range d.keysOf(u.Name) {
		ops = append(ops, definitions.Remove(definitions.KindAccessKey, id))
	}
	known := u.HasPassword || len(ops) > 0 || hasGrants
	if !known {
		known, err = a.engine.ActsFor(r.Context(), u.Name)
	}
	password := definitions.Remove(definitions.KindUser, u.Name)
	password.MustExist = !known
	return append([]definitions.Op{password}, ops...), err
}

// grantRemoval is the plan for taking a name's role, permissions and group memberships away.
type grantRemoval struct {
	ops     []definitions.Op
	changes []string // describes the changed permissions
	inFile  bool     // a file grants something that the ops leave
}

func (d definitionsAPI) planGrantRemoval(user string) (g grantRemoval) {
	if user == "*" { // the section user:* is that of all clients
		return g
	}
	role := definitions.Remove(definitions.KindRole, user)
	if _, err := d.store.Plan(role); err == nil {
		g.ops = append(g.ops, role)
	} else {
		g.inFile = true // a standalone broker cannot remove a role from its file
	}

	own, _ := d.store.Get(definitions.KindPermission, "user:"+user)
	var kept []string
	for _, rule := range definitions.Decode[definitions.Permission](own).Rules {
		switch {
		case access.Denies(rule):
			kept = append(kept, rule)
		case own.Source.File != "":
			g.inFile = true
		default:
			g.changes = append(g.changes, fmt.Sprintf("the change deletes the user's rule %.200q", rule))
		}
	}
	for _, group := range d.store.List(definitions.KindPermission) {
		p := definitions.Decode[definitions.Permission](group)
		if !slices.Contains(p.Members, user) {
			continue
		}
		// The group's deny rules must go on applying to the name, so they become its own.
		denials := slices.DeleteFunc(slices.Clone(p.Rules), func(rule string) bool { return !access.Denies(rule) })
		if group.Source.File != "" || len(denials) > 0 && own.Source.File != "" {
			g.inFile = g.inFile || len(denials) < len(p.Rules) || d.has(definitions.KindRole, group.Name)
			continue
		}
		kept = append(kept, denials...)
		p.Members = slices.DeleteFunc(p.Members, func(member string) bool { return member == user })
		g.replace(group, definitions.Put(group.Kind, group.Name, p))
		g.changes = append(g.changes, fmt.Sprintf("the change takes the user out of %.200q", group.Name))
	}
	switch {
	case own.Source.File != "":
	case len(kept) > 0:
		g.replace(own, definitions.Put(definitions.KindPermission, "user:"+user, definitions.Permission{Rules: kept}))
	case !own.Removed():
		g.replace(own, definitions.Remove(own.Kind, own.Name))
	}
	return g
}

// replace adds an op that fails if another request has changed the old entry.
func (g *grantRemoval) replace(old definitions.Entry, op definitions.Op) {
	op.IfVersion = old.Version
	g.ops = append(g.ops, op)
}

// removalEffects calls Enforcer.RemovalEffects. Even a confirmed removal waits for it, to avoid disabling the name.
func (d definitionsAPI) removalEffects(ctx context.Context, user string, ops []definitions.Op) ([]string, bool) {
	var changes []definitions.Entry
	for _, op := range ops {
		changes = append(changes, definitions.Entry{Key: op.Key, Value: op.Value})
	}
	ctx, cancel := context.WithTimeout(ctx, effectsWait)
	defer cancel()
	return d.enforcer.RemovalEffects(ctx, user, changes)
}

// knownEffects is the Enforcer for the removal of a user, with effects that have been found already.
type knownEffects struct {
	Enforcer
	user     string
	effects  []string
	complete bool // there are no others, which saves a scan of all queues
}

func (k knownEffects) Effects(ctx context.Context, changes []definitions.Entry) []string {
	if k.complete {
		return k.effects
	}
	// The changed permissions concern only the user, whose name is disabled.
	isPermission := func(e definitions.Entry) bool { return e.Kind == definitions.KindPermission }
	others := k.Enforcer.Effects(ctx, slices.DeleteFunc(slices.Clone(changes), isPermission))
	isOwnWebhook := func(effect string) bool { return strings.HasSuffix(effect, core.OperatorSuffix(k.user)) }
	return append(slices.DeleteFunc(others, isOwnWebhook), k.effects...)
}
