package admin

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
)

// userKinds lists the entries that make up a User.
var userKinds = []definitions.Kind{definitions.KindUser, definitions.KindRole, definitions.KindDisabled}

// userState returns the version of a user, which is 0 if nothing is defined for the name. It also returns an op for each of
// the userKinds, which changes nothing, but fails if the entry has changed.
func (d definitionsAPI) userState(name string) (version uint64, guards []definitions.Op) {
	var content []any
	for _, kind := range userKinds {
		e, exists := d.store.Get(kind, name)
		guards = append(guards, definitions.Op{
			Key: definitions.Key{Kind: kind, Name: name}, Value: e.Value, Create: !exists, IfVersion: e.Version,
			MustExist: exists && e.Version == 0, // an entry in a standalone broker's file has no version
		})
		if exists {
			content = append(content, kind, e.Version, e.PublicValue())
		}
	}
	if content == nil {
		return 0, guards
	}
	return contentVersion(content...), guards
}

// changeUser is like change, and applies the request's condition to all entries of the named user.
func (d definitionsAPI) changeUser(
	a *backend, r *http.Request, name string, ops ...definitions.Op,
) (adminapi.Applied, error) {
	cond, err := parseCondition(r, "user", name)
	version, guards := d.userState(name)
	if err = cmp.Or(err, cond.check(version)); err != nil {
		return adminapi.Applied{}, err
	}
	if !cond.given {
		return d.change(a, r, ops...)
	}
	for _, guard := range guards {
		i := slices.IndexFunc(ops, func(op definitions.Op) bool { return op.Key == guard.Key })
		if i < 0 {
			ops = append(ops, guard)
			continue
		}
		ops[i].IfVersion = guard.IfVersion
		ops[i].Create = ops[i].Create || guard.Create
	}
	return d.change(a, r, ops...)
}

// user describes a name. The result has no source if nothing is defined for the name.
func (d definitionsAPI) user(name string) adminapi.User {
	u := adminapi.User{Name: name}
	u.Version, _ = d.userState(name) // read first, so that it is never newer than the other fields
	if e, ok := d.store.Get(definitions.KindDisabled, name); ok {
		u.Disabled = true
		u.Source = apiSource(e)
	}
	if e, ok := d.store.Get(definitions.KindRole, name); ok {
		u.Role = definitions.Decode[definitions.Role](e).Role
		u.Source = apiSource(e)
		u.RoleSource = apiSource(e)
	}
	if e, ok := d.store.Get(definitions.KindUser, name); ok {
		u.HasPassword = true
		u.Source = apiSource(e)
	}
	_, plain, ok := strings.Cut(name, ":")
	if ok && !strings.HasPrefix(name, "group:") && d.has(definitions.KindDisabled, plain) {
		u.DisabledAs = plain
	}
	return u
}

// clientName returns the name under which the messaging protocols know an admin subject such as jwt:ann, if it differs.
func clientName(subject string) (string, bool) {
	for _, prefix := range []string{certPrefix, jwtPrefix, "user:"} {
		if name, ok := strings.CutPrefix(subject, prefix); ok {
			return name, true
		}
	}
	return "", false
}

func (d definitionsAPI) listUsers(_ *backend, r *http.Request) (adminapi.UserList, error) {
	convert := func(e definitions.Entry) adminapi.User { return d.user(e.Name) }
	users, next, count, err := listDefinitions(d, r, convert, userKinds...)
	return adminapi.UserList{Users: users, Next: next, Count: count}, err
}

func (d definitionsAPI) getUser(_ *backend, r *http.Request) (adminapi.User, error) {
	u := d.user(r.PathValue("name"))
	if u.Source == nil {
		return adminapi.User{}, fmt.Errorf("user %.200q: %w", u.Name, definitions.ErrNotFound)
	}
	return u, nil
}

// passwordOp returns the Op that sets a password, which is generated if it is empty.
func (d definitionsAPI) passwordOp(name, password string) (op definitions.Op, generated string, err error) {
	generated, hash, err := d.enforcer.HashPassword(password)
	if err != nil {
		return op, "", fmt.Errorf("%w: %w", definitions.ErrInvalid, err)
	}
	if password != "" {
		generated = ""
	}
	return definitions.Put(definitions.KindUser, name, definitions.User{Hash: hash}), generated, nil
}

// roleOps returns the changes for the role field of a request.
func roleOps(name, role string) []definitions.Op {
	switch role {
	case "":
		return nil
	case adminapi.RoleNone.String():
		return []definitions.Op{definitions.Remove(definitions.KindRole, name)}
	}
	return []definitions.Op{definitions.Put(definitions.KindRole, name, definitions.Role{Role: role})}
}

func (d definitionsAPI) createUser(a *backend, r *http.Request, req adminapi.NewUser) (adminapi.Applied, error) {
	auditResource(r, req.Name)
	if req.Name == "*" {
		return adminapi.Applied{}, fmt.Errorf("%w: the name * stands for all users", definitions.ErrInvalid)
	}
	op, generated, err := d.passwordOp(req.Name, req.Password)
	if err != nil {
		return adminapi.Applied{}, err
	}
	if err := d.checkNewRules(r.Context(), a, "user:"+req.Name, req.Rules); err != nil {
		return adminapi.Applied{}, err
	}
	op.Create = true
	ops := append([]definitions.Op{op}, roleOps(req.Name, req.Role)...)
	if len(req.Rules) > 0 {
		rules := permissionOp(adminapi.Permission{Name: "user:" + req.Name, Rules: req.Rules})
		rules.Create = r.URL.Query().Has("if_version") // the user's version does not cover earlier rules
		ops = append(ops, rules)
	}
	before := d.user(req.Name)
	hadRules := d.has(definitions.KindPermission, "user:"+req.Name)
	out, err := d.changeUser(a, r, req.Name, ops...)
	out.Password = generated
	if req.Role == "" && before.Role != "" {
		out.Warnings = append(out.Warnings, "this name already has the "+before.Role+" role")
	}
	if hadRules && len(req.Rules) > 0 {
		out.Warnings = append(out.Warnings, "the rules replace those that this name already had")
	}
	d.warnOfNoAccess(&out, req.Name)
	return out, err
}

// warnOfNoAccess says why a new credential may not work.
func (d definitionsAPI) warnOfNoAccess(out *adminapi.Applied, name string) {
	switch {
	case d.has(definitions.KindDisabled, name):
		out.Warnings = append(out.Warnings, "this name is disabled; see 'broker user enable'")
	case d.enforcer.Enforces(definitions.KindPermission) &&
		!d.has(definitions.KindPermission, "user:"+name) &&
		!d.has(definitions.KindRole, name):
		out.Warnings = append(out.Warnings, "this name has no permissions of its own; see 'broker acl add'")
	}
}

func (d definitionsAPI) updateUser(a *backend, r *http.Request, req adminapi.UserUpdate) (adminapi.Applied, error) {
	name := r.PathValue("name")
	ops := roleOps(name, req.Role)
	switch {
	case req == adminapi.UserUpdate{}:
		return adminapi.Applied{}, fmt.Errorf("%w: set password, generate_password or role", errBadRequest)
	case req.GeneratePassword && req.Password != "":
		return adminapi.Applied{}, fmt.Errorf("%w: set either password or generate_password", errBadRequest)
	case !req.GeneratePassword && req.Password == "":
		// A misspelled name revokes nothing.
		ops[0].MustExist = req.Role == adminapi.RoleNone.String() && d.user(name).Source == nil
		out, err := d.changeUser(a, r, name, ops...)
		isPlainName := !strings.Contains(name, ":")
		if isPlainName && req.Role != adminapi.RoleNone.String() && !d.has(definitions.KindUser, name) {
			out.Warnings = append(out.Warnings,
				"this name has no password; unless it is that of an external user, check its spelling")
		}
		return out, err
	}
	op, generated, err := d.passwordOp(name, req.Password)
	if err != nil {
		return adminapi.Applied{}, err
	}
	op.MustExist = true
	out, err := d.changeUser(a, r, name, append(ops, op)...)
	out.Password = generated
	return out, err
}

func (d definitionsAPI) disableUser(a *backend, r *http.Request) (adminapi.Applied, error) {
	name := r.PathValue("name")
	exact, err := queryFlag(r, "exact")
	if err != nil {
		return adminapi.Applied{}, err
	}
	if plain, ok := clientName(name); ok && !exact {
		return adminapi.Applied{}, fmt.Errorf(
			"%w: disabling %.200q would not block the user's messaging clients; disable %.200q, "+
				"which covers every login method, "+
				"or use --exact (exact=true) if you mean only the name with the prefix",
			definitions.ErrInvalid, name, plain)
	}
	known := d.has(definitions.KindUser, name) || d.has(definitions.KindRole, name) || len(d.keysOf(name)) > 0
	if key, isKey := d.store.Get(definitions.KindAccessKey, name); isKey && !known && !exact {
		return adminapi.Applied{}, fmt.Errorf(
			"%w: %q is an access key of user %q; remove it with 'broker user key rm', disable that user, "+
				"or use --exact (exact=true) if you mean a user with the key's name",
			definitions.ErrInvalid, name, definitions.KeyUser(key))
	}
	op := definitions.Put(definitions.KindDisabled, name, definitions.Disabled{})
	if err := d.enforcer.CheckExternalName(); err != nil && !known && !exact && !d.hasEffects(r, op) {
		return adminapi.Applied{}, fmt.Errorf(
			"%w: disabling %.200q would block nobody, because there is no such user, and %v; "+
				"use --exact (exact=true) to disable the name anyway",
			definitions.ErrInvalid, name, err)
	}
	out, err := d.changeUser(a, r, name, op)
	if d.enforcer.AnonymousClients() != "" {
		out.Warnings = append(out.Warnings, "a client that connects without a user name is not blocked; "+
			"revoke a certificate that names no user with its listener's client_crl_file")
	}
	switch {
	case name == "*" || strings.HasPrefix(name, "group:"):
		out.Warnings = append(out.Warnings, "only a user with exactly this name is disabled, not a group of users")
	case !known:
		out.Warnings = append(out.Warnings,
			"this name has no password or access key; unless it is that of a JWT, a certificate "+
				"or an external user, check its spelling (admin tokens cannot be disabled)")
	}
	return out, err
}

// hasEffects reports whether op may stop something, such as a subscription that an import has given to a user.
func (d definitionsAPI) hasEffects(r *http.Request, op definitions.Op) bool {
	ctx, cancel := context.WithTimeout(r.Context(), effectsWait)
	defer cancel()
	return len(d.enforcer.Effects(ctx, []definitions.Entry{{Key: op.Key, Value: op.Value}})) > 0
}

// refuseTokenName refuses to disable the name of a static token, which would revoke nothing. It runs on each node that
// the request passes through, because a node knows only its own tokens.
func (s *Server) refuseTokenName(disable http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := r.PathValue("name")
		exact, _ := queryFlag(r, "exact") // disableUser reports an invalid value
		isToken := strings.HasPrefix(name, tokenPrefix) || s.access.hasToken(name)
		if exact || !isToken {
			disable.ServeHTTP(w, r)
			return
		}
		s.respond(w, r, 0, nil, fmt.Errorf("%w: %.200q is an admin token, which cannot be disabled; "+
			"remove it from admin.tokens on each node and reload, "+
			"or use --exact (exact=true) if you mean a user with that name",
			definitions.ErrInvalid, name))
	})
}

func (d definitionsAPI) enableUser(a *backend, r *http.Request) (adminapi.Applied, error) {
	name := r.PathValue("name")
	u := d.user(name)
	if u.DisabledAs != "" && !u.Disabled {
		return adminapi.Applied{}, fmt.Errorf("%w: %.200q is blocked because %.200q is disabled; enable that name",
			definitions.ErrInvalid, name, u.DisabledAs)
	}
	op := definitions.Remove(definitions.KindDisabled, name)
	op.MustExist = u.Source == nil && len(d.keysOf(name)) == 0
	out, err := d.changeUser(a, r, name, op)
	if errors.Is(err, definitions.ErrNotFound) {
		err = fmt.Errorf("user %.200q: %w", name, definitions.ErrNotFound)
	}
	return out, err
}

// keysOf returns the IDs of a user's access keys. It reads all keys.
func (d definitionsAPI) keysOf(user string) (ids []string) {
	for _, e := range d.store.List(definitions.KindAccessKey) {
		if definitions.KeyUser(e) == user {
			ids = append(ids, e.Name)
		}
	}
	return ids
}

// keyNameWarnings reports the changes that name an access key instead of its user, and so do not affect that key.
func (d definitionsAPI) keyNameWarnings(changes []definitions.Entry) (warnings []string) {
	for _, e := range changes {
		name := e.Name
		forUser := e.Kind == definitions.KindDisabled || e.Kind == definitions.KindQuota
		if e.Kind == definitions.KindPermission {
			name, forUser = strings.CutPrefix(name, "user:")
		}
		if !forUser || e.Removed() {
			continue
		}
		if key, ok := d.store.Get(definitions.KindAccessKey, name); ok && definitions.KeyUser(key) != name {
			warnings = append(warnings,
				"this does not affect the access key "+name+", which belongs to user "+definitions.KeyUser(key))
		}
	}
	return warnings
}

func (d definitionsAPI) listAccessKeys(_ *backend, r *http.Request) (adminapi.AccessKeyList, error) {
	var unreadable []string
	for _, p := range d.store.Problems() {
		if p.Unreadable {
			unreadable = p.Names
		}
	}
	keys, next, count, err := listDefinitions(d, r, func(e definitions.Entry) adminapi.AccessKey {
		user := definitions.KeyUser(e)
		_, isUnreadable := slices.BinarySearch(unreadable, e.Name)
		return adminapi.AccessKey{
			ID:         e.Name,
			User:       user,
			Disabled:   d.has(definitions.KindDisabled, user),
			Source:     versionedSource(e),
			Unreadable: isUnreadable,
		}
	}, definitions.KindAccessKey)
	return adminapi.AccessKeyList{AccessKeys: keys, Next: next, Count: count}, err
}

// accessKeyOp returns the Op that stores the key, and the secret if it had to be generated.
func accessKeyOp(k adminapi.NewAccessKey) (op definitions.Op, generated string) {
	if k.Secret == "" {
		k.Secret = rand.Text()
		generated = k.Secret
	}
	op = definitions.Put(definitions.KindAccessKey, k.ID, definitions.NewAccessKey(k.ID, k.User, k.Secret))
	op.Create = !k.Replace
	return op, generated
}

func (d definitionsAPI) createAccessKey(
	a *backend, r *http.Request, req adminapi.NewAccessKey,
) (adminapi.Applied, error) {
	auditResource(r, req.ID)
	old, exists := d.store.Get(definitions.KindAccessKey, req.ID)
	keepsUser := exists && req.User == ""
	if keepsUser {
		req.User = definitions.KeyUser(old)
	}
	op, generated := accessKeyOp(req)
	if keepsUser {
		op.IfVersion = old.Version // do not undo a concurrent move to another user
	}
	cond, err := parseCondition(r, string(op.Kind), op.Name)
	if err != nil {
		return adminapi.Applied{}, err
	}
	ops := []definitions.Op{cond.apply(op)}
	user := cmp.Or(req.User, req.ID)
	if len(req.Rules) > 0 {
		if user == "*" {
			return adminapi.Applied{}, fmt.Errorf("%w: the name * stands for all users", definitions.ErrInvalid)
		}
		if err := d.checkNewRules(r.Context(), a, "user:"+user, req.Rules); err != nil {
			return adminapi.Applied{}, err
		}
		// The user's other keys and password may depend on the present rules, so those stay.
		ops = append(ops, d.addRulesOp("user:"+user, req.Rules))
	}
	hadRules := d.has(definitions.KindPermission, "user:"+user)
	out, err := d.change(a, r, ops...)
	out.Secret = generated
	if hadRules && len(req.Rules) > 0 {
		out.Warnings = append(out.Warnings, "user "+user+" already had rules; "+
			"the old and the new ones apply to all keys of that user, and 'broker acl ls' lists them")
	}
	d.warnOfNoAccess(&out, user)
	return out, err
}

func apiQuota(e definitions.Entry) adminapi.Quota {
	q := definitions.Decode[definitions.Quota](e)
	return adminapi.Quota{
		Name:          e.Name,
		Connections:   (*adminapi.Limit)(q.Connections),
		Queues:        (*adminapi.Limit)(q.Queues),
		Subscriptions: (*adminapi.Limit)(q.Subscriptions),
		RetainedSize:  (*adminapi.ByteSize)(q.RetainedSize),
		PublishRate:   (*adminapi.Limit)(q.PublishRate),
		Fanout:        (*adminapi.Limit)(q.Fanout),
		Source:        versionedSource(e),
	}
}

func quotaOp(q adminapi.Quota) definitions.Op {
	return definitions.Put(definitions.KindQuota, q.Name, definitions.Quota{
		Connections: (*int64)(q.Connections), Queues: (*int64)(q.Queues), Subscriptions: (*int64)(q.Subscriptions),
		RetainedSize: (*int64)(q.RetainedSize), PublishRate: (*int64)(q.PublishRate), Fanout: (*int64)(q.Fanout),
	})
}

func (d definitionsAPI) listQuotas(_ *backend, r *http.Request) (adminapi.QuotaList, error) {
	quotas, next, count, err := listDefinitions(d, r, apiQuota, definitions.KindQuota)
	return adminapi.QuotaList{Quotas: quotas, Next: next, Count: count}, err
}

func (d definitionsAPI) putQuota(a *backend, r *http.Request, b rawBody[adminapi.Quota]) (adminapi.Applied, error) {
	var q adminapi.Quota
	if err := decodeNamed(r, b, &q, &q.Name); err != nil {
		return adminapi.Applied{}, err
	}
	return d.changeEntry(a, r, quotaOp(q))
}
