package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
)

// maxDefinitions limits a page of users, access keys, permissions, quotas or policies.
const maxDefinitions = 1000

// Enforcer is the part of a node that puts definitions into effect.
type Enforcer interface {
	// Check validates changes, and returns warnings about them. Its errors are like those of definitions.Store.Apply.
	Check(ops ...definitions.Op) (warnings []string, err error)
	// Effects says what valid changes would turn on, lock out or stop. If ctx ends, it says that the list is incomplete.
	Effects(ctx context.Context, changes []definitions.Entry) []string
	// RemovalEffects is like Effects for changes that remove a user with a password. It also reports whether the name must
	// be disabled, because a subscription or rule would keep working, or because ctx ended before all were checked.
	RemovalEffects(ctx context.Context, user string, changes []definitions.Entry) (effects []string, disable bool)
	// Authenticates reports whether any client can have a user name.
	Authenticates() bool
	// CheckExternalName returns an error if no client can have a name that is not among the definitions.
	CheckExternalName() error
	// AnonymousClients names clients that are admitted without a user, or returns "" if there are none.
	AnonymousClients() string
	// HashPassword returns a password and its stored form. If the given one is empty, it generates one.
	HashPassword(given string) (password, hash string, err error)
	// Enforces reports whether the node checks passwords, signatures, permissions or roles, depending on the kind.
	Enforces(definitions.Kind) bool
}

// definitionsAPI serves the definitions on the primary of shard 0, which is their only writer.
type definitionsAPI struct {
	store         *definitions.Store
	enforcer      Enforcer
	loginRequired func() bool // reports whether the admin API refuses anonymous clients
}

// definitionRoutes lists the routes for users, access keys, permissions, quotas and policies.
func (s *Server) definitionRoutes() []route {
	d := definitionsAPI{s.options.Definitions, s.options.Enforcer, s.access.required}
	files := definitionFiles{d, s, s.options.Exporters}
	serve := func(maxBody int64, h handler) http.Handler {
		return s.api(maxBody, func(a *backend, r *http.Request, body []byte) (reply, error) {
			if d.store == nil {
				return reply{}, errNoRoute
			}
			// Check the role again, because the request may have waited. A revoked administrator must not restore
			// their own access.
			if !readOnly(r) && s.access.callerRole(callerOf(r)) < adminapi.RoleAdmin {
				return reply{}, errRevoked
			}
			res, err := h(a, r, body)
			if applied, ok := res.body.(adminapi.Applied); ok && callerOf(r).dryRun {
				res.body = applied.Outcome // a generated credential was not stored
			}
			if out, ok := res.body.(interface{ MissesShards() bool }); ok && out.MissesShards() {
				res.status = http.StatusAccepted // an error response would lose the generated credentials
			}
			return res, err
		})
	}
	atHome := around(serve, s.atHome)
	slowAtHome := around(atHome, slow)
	return []route{
		noBody(atHome, adminapi.ListUsers, d.listUsers),
		withBody(atHome, adminapi.CreateUser, maxSettingsBytes, d.createUser),
		noBody(atHome, adminapi.GetUser, d.getUser),
		withBody(atHome, adminapi.UpdateUser, maxSettingsBytes, d.updateUser),
		noBody(atHome, adminapi.DeleteUser, d.deleteUser),
		noBody(around(atHome, s.refuseTokenName), adminapi.DisableUser, d.disableUser),
		noBody(atHome, adminapi.EnableUser, d.enableUser),
		noBody(atHome, adminapi.AdoptForUser, d.adoptForUser),
		noBody(atHome, adminapi.ListAccessKeys, d.listAccessKeys),
		withBody(atHome, adminapi.CreateAccessKey, maxSettingsBytes, d.createAccessKey),
		noBody(atHome, adminapi.DeleteAccessKey, d.remover(definitions.KindAccessKey)),
		noBody(atHome, adminapi.ListPermissions, d.listPermissions),
		withBody(atHome, adminapi.TestPermission, maxSettingsBytes, d.testPermission),
		noBody(atHome, adminapi.GetPermission, getter(d, definitions.KindPermission, apiPermission)),
		withRawBody(atHome, adminapi.PutPermission, maxSettingsBytes, d.putPermission),
		noBody(atHome, adminapi.DeletePermission, d.remover(definitions.KindPermission)),
		noBody(atHome, adminapi.ListQuotas, d.listQuotas),
		noBody(atHome, adminapi.GetQuota, getter(d, definitions.KindQuota, apiQuota)),
		withRawBody(atHome, adminapi.PutQuota, maxSettingsBytes, d.putQuota),
		noBody(atHome, adminapi.DeleteQuota, d.remover(definitions.KindQuota)),
		noBody(atHome, adminapi.ListPolicies, d.listPolicies),
		noBody(atHome, adminapi.GetPolicy, getter(d, definitions.KindPolicy, d.shownPolicy)),
		withRawBody(atHome, adminapi.PutPolicy, maxSettingsBytes, d.putPolicy),
		noBody(atHome, adminapi.DeletePolicy, d.remover(definitions.KindPolicy)),
		noBody(slowAtHome, adminapi.ExportDefinitions, files.export),
		withRawBody(slowAtHome, adminapi.ImportDefinitions, adminapi.MaxDefinitionsBytes, files.importFile),
		withBody(slowAtHome, adminapi.ApplyDefinitions, maxApplyBytes, d.applyFiles),
		withRawBody(serve, adminapi.EstimateDiscards, adminapi.MaxDefinitionsBytes, (*backend).serveEstimate),
	}
}

func apiSource(e definitions.Entry) *adminapi.Source {
	return &adminapi.Source{File: e.Source.File, Node: e.Source.Node, User: e.Source.User}
}

// versionedSource is like apiSource, for an entry that can be replaced conditionally.
func versionedSource(e definitions.Entry) *adminapi.Source {
	s := apiSource(e)
	s.Version = e.Version
	return s
}

func (d definitionsAPI) has(kind definitions.Kind, name string) bool {
	_, ok := d.store.Get(kind, name)
	return ok
}

// listDefinitions returns the requested page of the names that have an entry of one of the kinds.
func listDefinitions[T any](
	d definitionsAPI, r *http.Request, convert func(definitions.Entry) T, kinds ...definitions.Kind,
) (items []T, next string, count *adminapi.ListCount, err error) {
	p, err := newPager[definitions.Entry](r, maxDefinitions, "name")
	if err != nil {
		return nil, "", nil, err
	}
	for i, kind := range kinds {
		for _, e := range d.store.List(kind) {
			offered := func(earlier definitions.Kind) bool { return d.has(earlier, e.Name) }
			if e.Name <= p.start() || !p.matches(e.Name) || slices.ContainsFunc(kinds[:i], offered) {
				continue
			}
			if !p.add(listKey{text: e.Name}, e) {
				break
			}
		}
	}
	entries, next, count := p.page()
	for _, e := range entries {
		items = append(items, convert(e))
	}
	return items, next, count, nil
}

// getter returns the handler that responds with the entry in the request's path.
func getter[T any](
	d definitionsAPI, kind definitions.Kind, convert func(definitions.Entry) T,
) func(*backend, *http.Request) (T, error) {
	return func(_ *backend, r *http.Request) (out T, err error) {
		e, ok := d.store.Get(kind, r.PathValue("name"))
		if !ok {
			return out, fmt.Errorf("%s %.200q: %w", kind, r.PathValue("name"), definitions.ErrNotFound)
		}
		return convert(e), nil
	}
}

// removal returns the Op that removes the entry in the request's path, which must exist.
func removal(r *http.Request, kind definitions.Kind) definitions.Op {
	op := definitions.Remove(kind, r.PathValue("name"))
	op.MustExist = true
	return op
}

func (d definitionsAPI) remover(kind definitions.Kind) func(*backend, *http.Request) (adminapi.Applied, error) {
	return func(a *backend, r *http.Request) (adminapi.Applied, error) {
		return d.changeEntry(a, r, removal(r, kind))
	}
}

// decodeNamed decodes the body of a PUT. The name field of v, to which name points, is taken from the path.
func decodeNamed[In any](r *http.Request, b rawBody[In], v *In, name *string) error {
	if err := unmarshalDefinitions(b, v); err != nil {
		return badJSON(err)
	}
	*name = cmp.Or(*name, r.PathValue("name"))
	if *name != r.PathValue("name") {
		return fmt.Errorf("%w: the name %.200q differs from the one in the path; omit it", errBadRequest, *name)
	}
	return nil
}

// check validates ops, and returns the entries that they would change.
func (d definitionsAPI) check(ops []definitions.Op) (changes []definitions.Entry, warnings []string, err error) {
	planned, err := d.store.Plan(ops...)
	if err != nil {
		return nil, nil, err
	}
	changed := make(map[definitions.Key]bool, len(planned.Changed))
	for _, key := range planned.Changed {
		changed[key] = true
	}
	effective := slices.DeleteFunc(slices.Clone(ops), func(op definitions.Op) bool { return !changed[op.Key] })
	for _, op := range effective {
		changes = append(changes, definitions.Entry{Key: op.Key, Value: op.Value})
	}
	warnings, err = d.enforcer.Check(effective...)
	if one, ok := errors.AsType[*definitions.OpError](err); ok {
		key := effective[one.Index].Key
		one.Index = slices.IndexFunc(ops, func(op definitions.Op) bool { return op.Key == key })
	}
	if isolation := d.store.CheckOrigin(); isolation != nil {
		warnings = append(warnings, fmt.Sprintf("this change cannot reach an isolated shard and may be lost, "+
			"so repeat it once the isolation has ended: %v", isolation))
	}
	return changes, append(warnings, d.keyNameWarnings(changes)...), err
}

// commit stores checked ops, and notes in out where they are not in effect yet.
func (d definitionsAPI) commit(r *http.Request, out *adminapi.Outcome, ops ...definitions.Op) error {
	c := callerOf(r)
	err := d.apply(r.Context(), c, out, ops)
	c.recorded = err == nil
	if err == nil {
		d.addFirstAdmin(r, out)
	}
	return err
}

// change checks ops, and stores them if confirm allows it.
func (d definitionsAPI) change(a *backend, r *http.Request, ops ...definitions.Op) (out adminapi.Applied, err error) {
	changes, warnings, err := d.check(ops)
	if err != nil {
		return out, err
	}
	out.Warnings = warnings
	for _, e := range changes {
		if old, _ := d.store.Get(e.Kind, e.Name); old.Source.File != "" && !d.store.LeftOver(e.Key) {
			out.Warnings = append(out.Warnings, fmt.Sprintf(
				"%s came from %s; make the same change there, or 'broker definitions apply' will report a conflict",
				e.Key, old.Source.File))
		}
	}
	proceed, err := d.confirm(a, r, &out.Outcome, changes, nil)
	if proceed {
		err = d.commit(r, &out.Outcome, ops...)
	}
	return out, err
}

// changeEntry is like change for a single entry, to which the request's condition applies.
func (d definitionsAPI) changeEntry(a *backend, r *http.Request, op definitions.Op) (adminapi.Applied, error) {
	cond, err := parseCondition(r, string(op.Kind), op.Name)
	if err != nil {
		return adminapi.Applied{}, err
	}
	return d.change(a, r, cond.apply(op))
}
