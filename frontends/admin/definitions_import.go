package admin

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
)

var errListedTwice = fmt.Errorf("%w: listed twice", definitions.ErrInvalid)

var errPartialImport = errors.New("a part of the file may have been applied, and it is safe to repeat the import")

// definitionsImport is one import. It checks the whole file before it changes anything.
type definitionsImport struct {
	definitionFiles
	text   jsonFile
	file   adminapi.DefinitionsFile
	queues queueImport
	out    adminapi.Imported

	ops      []definitions.Op
	pointers []string // where the file defines each of the ops
}

func (d definitionFiles) importFile(
	a *backend, r *http.Request, b rawBody[adminapi.DefinitionsFile],
) (adminapi.Imported, error) {
	im := definitionsImport{definitionFiles: d, text: jsonFile(b)}
	im.queues = newQueueImport(a, im.text, &im.out)
	changes, err := im.plan(r.Context())
	if err != nil {
		return adminapi.Imported{}, err
	}
	if proceed, err := d.confirm(a, r, &im.out.Outcome, changes, im.queues.updated); !proceed {
		im.out.Passwords = nil
		im.out.Secrets = nil
		return im.out, err
	}
	// A client that disconnects must not leave half an import.
	r = r.WithContext(context.WithoutCancel(r.Context()))
	defer a.engine.ReauthorizeStored() // the users of imported subscriptions may lack access
	a.engine.PostponeDiscards()
	defer a.engine.ResumeDiscards()
	err = im.begin(r, changes)
	callerOf(r).recorded = false // the entries of the store do not cover queues and bindings
	if err != nil {
		callerOf(r).incomplete = errors.Is(err, errPartialImport)
		return adminapi.Imported{}, err
	}
	auditResource(r, fmt.Sprintf("%d changes", len(im.out.Changes)))
	if err := im.apply(r); err != nil {
		callerOf(r).incomplete = true
		return adminapi.Imported{}, fmt.Errorf("%w; %w", err, errPartialImport)
	}
	callerOf(r).recorded = false // the entries of the store do not cover queues, bindings and plugins
	return im.out, nil
}

// plan validates the file, and returns the entries that it changes.
func (im *definitionsImport) plan(ctx context.Context) ([]definitions.Entry, error) {
	if len(bytes.TrimSpace(im.text)) == 0 {
		return nil, fmt.Errorf("%w: the file is empty; use a file from 'broker definitions export'", errBadRequest)
	}
	err := im.text.decode(&im.file)
	if err != nil && isRabbitMQExport(im.text) {
		return nil, fmt.Errorf("%w: this file has RabbitMQ's definitions, which cannot be imported; "+
			"use a file from 'broker definitions export'", errBadRequest)
	}
	if err != nil {
		return nil, err
	}
	if im.file.Version != definitionsVersion {
		return nil, im.text.locate("/version", fmt.Errorf(
			`%w: expected "version": %d, as in a file from 'broker definitions export'`,
			errBadRequest, definitionsVersion))
	}
	if err := im.queues.plan(ctx, &im.file); err != nil {
		return nil, err
	}
	if err := im.queues.planSchedules(ctx, im.file.Schedules); err != nil {
		return nil, err
	}
	if err := im.importPlugins(ctx, true); err != nil {
		return nil, err
	}
	im.warnOfMissingSNSTopics()
	if err := im.planAccess(); err != nil {
		return nil, err
	}
	if err := im.planPolicies(ctx); err != nil {
		return nil, err
	}
	changes, warnings, err := im.check(im.ops)
	if one, ok := errors.AsType[*definitions.OpError](err); ok {
		return nil, im.text.locate(im.pointers[one.Index], err)
	} else if err != nil {
		return nil, im.text.locate("/policies", err) // only policies are checked as a whole
	}
	im.out.Warnings = append(im.out.Warnings, warnings...)
	for _, e := range changes {
		old, _ := im.store.Get(e.Kind, e.Name)
		addChange(&im.out, entryDetail(im.describe(e), old, e))
	}
	return changes, nil
}

// isRabbitMQExport reports whether a file has a member that only RabbitMQ's definitions have.
func isRabbitMQExport(text []byte) bool {
	var file struct {
		Version   string     `json:"rabbit_version"`
		Hosts     []struct{} `json:"vhosts"`
		Exchanges []struct{} `json:"exchanges"`
	}
	if json.Unmarshal(text, &file) != nil {
		return false
	}
	return file.Version != "" || file.Hosts != nil || file.Exchanges != nil
}

// begin applies the part of the import that it can undo if the broker refuses a queue or a binding.
//
// Restrictions come first, so that no new binding brings messages to a user whom the file denies them, even if the import
// stops halfway. Queues come before policies, which must neither choose their kind nor apply in place of their own settings.
func (im *definitionsImport) begin(r *http.Request, changes []definitions.Entry) error {
	ops, undo := im.restrictions(changes, callerOf(r).principal.Name)
	if err := im.commitAll(r, ops); err != nil {
		return fmt.Errorf("%w; %w", err, errPartialImport)
	}
	err := im.queues.create(r.Context())
	if err != nil && !errors.Is(err, errPartialImport) && im.commitAll(r, undo) != nil {
		return fmt.Errorf("%w; %w", err, errPartialImport)
	}
	return err
}

// restrictions returns the changes that disable users or edit an ACL that is in force, and their opposites. It does not
// disable the caller, who may have to repeat the import.
func (im *definitionsImport) restrictions(changes []definitions.Entry, caller string) (ops, undo []definitions.Op) {
	enforced := im.store.Enforced(definitions.KindPermission)
	for _, e := range changes {
		disablesOther := e.Kind == definitions.KindDisabled && e.Name != caller
		enforcedPermission := e.Kind == definitions.KindPermission && enforced
		if disablesOther || enforcedPermission {
			old, _ := im.store.Get(e.Kind, e.Name)
			ops = append(ops, definitions.Op{Key: e.Key, Value: e.Value})
			undo = append(undo, definitions.Op{Key: e.Key, Value: old.Value})
		}
	}
	return ops, undo
}

func (im *definitionsImport) apply(r *http.Request) error {
	if err := im.queues.update(r.Context()); err != nil {
		return err
	}
	if err := im.importPlugins(r.Context(), false); err != nil {
		return err
	}
	if err := im.queues.runAll(r.Context(), im.queues.schedules); err != nil {
		return err
	}
	// This comes last, because an error response would lose the generated passwords.
	return im.commitAll(r, im.ops)
}

func (im *definitionsImport) commitAll(r *http.Request, ops []definitions.Op) error {
	if len(ops) == 0 {
		return nil
	}
	for _, batch := range divideWrite(ops, definitions.MaxWriteBytes, len(callerOf(r).principal.Name)) {
		if err := im.commit(r, &im.out.Outcome, batch...); err != nil {
			return err
		}
	}
	return nil
}

// recordOverhead estimates what the store adds to the name, value and author of a new entry.
const recordOverhead = 200

// divideWrite divides ops into batches that fit into one write each. Only an import of about 100,000 entries needs several.
// The last batch is the fullest. It gets the policies, which depend on each other, and the credentials and roles, which
// must not take effect before their restrictions.
func divideWrite(ops []definitions.Op, maxBytes, authorBytes int) (batches [][]definitions.Op) {
	last := []definitions.Kind{
		definitions.KindAccessKey, definitions.KindUser, definitions.KindRole, definitions.KindPolicy,
	}
	ops = slices.Clone(ops)
	slices.SortStableFunc(ops, func(a, b definitions.Op) int {
		return slices.Index(last, a.Kind) - slices.Index(last, b.Kind)
	})
	end := len(ops)
	total := 0
	for i, op := range slices.Backward(ops) {
		size := 2*len(op.Name) + len(op.Value) + authorBytes + recordOverhead
		if total+size > maxBytes {
			batches = append(batches, ops[i+1:end])
			end = i + 1
			total = 0
		}
		total += size
	}
	batches = append(batches, ops[:end])
	slices.Reverse(batches)
	return batches
}

func (im *definitionsImport) describe(e definitions.Entry) string {
	subject := strings.ReplaceAll(string(e.Kind), "_", " ") + " " + e.Name
	switch {
	case e.Kind == definitions.KindDisabled:
		return "disable user " + e.Name
	case e.Kind == definitions.KindRole:
		return "set the role of " + e.Name
	case im.has(e.Kind, e.Name):
		return "update " + subject
	}
	return "create " + subject
}

// add plans ops for entry i of one of the file's lists.
func (im *definitionsImport) add(list string, i int, ops ...definitions.Op) {
	for _, op := range ops {
		im.ops = append(im.ops, op)
		im.pointers = append(im.pointers, fmt.Sprintf("/%s/%d", list, i))
	}
}

// planAccess plans the users, access keys, permissions and quotas. Existing credentials stay as they are.
func (im *definitionsImport) planAccess() error {
	im.out.Passwords = map[string]string{}
	im.out.Secrets = map[string]string{}
	for i := range im.file.Users {
		if err := im.planUser(i); err != nil {
			return im.text.locate(fmt.Sprint("/users/", i), err)
		}
	}
	if err := im.planAccessKeys(); err != nil {
		return err
	}
	for i, p := range im.file.Permissions {
		im.add("permissions", i, permissionOp(p))
	}
	for i, q := range im.file.Quotas {
		im.add("quotas", i, quotaOp(q))
	}
	return nil
}

// planUser plans the password, role and disabled state of the file's user at index i.
func (im *definitionsImport) planUser(i int) error {
	user := im.file.Users[i]
	if !user.HasPassword && user.Role == "" && !user.Disabled {
		return fmt.Errorf("%w: user %.200q needs has_password, a role or disabled", definitions.ErrInvalid, user.Name)
	}

	if user.HasPassword && !im.has(definitions.KindUser, user.Name) {
		op, password, err := im.passwordOp(user.Name, "")
		if err != nil {
			return err
		}
		op.Create = true
		im.out.Passwords[user.Name] = password
		im.out.NewUsers = append(im.out.NewUsers, user.Name)
		im.add("users", i, op)
	}
	im.add("users", i, roleOps(user.Name, user.Role)...)

	if user.Disabled {
		if name, ok := clientName(user.Name); ok && !im.has(definitions.KindDisabled, user.Name) {
			im.out.Warnings = append(im.out.Warnings,
				"disabling "+user.Name+" blocks only the admin API; to block messaging clients too, disable "+name)
		}
		im.add("users", i, definitions.Put(definitions.KindDisabled, user.Name, definitions.Disabled{}))
	} else if im.has(definitions.KindDisabled, user.Name) {
		im.out.Warnings = append(im.out.Warnings, "user "+user.Name+" stays disabled; see 'broker user enable'")
	}
	return nil
}

func (im *definitionsImport) planAccessKeys() error {
	unused := maps.Clone(im.file.KeyUsers)
	for i, id := range im.file.AccessKeys {
		delete(unused, id)
		user := cmp.Or(im.file.KeyUsers[id], id)
		if old, exists := im.store.Get(definitions.KindAccessKey, id); !exists {
			op, secret := accessKeyOp(adminapi.NewAccessKey{ID: id, User: user})
			im.out.Secrets[id] = secret
			im.out.NewAccessKeys = append(im.out.NewAccessKeys, id)
			im.add("access_keys", i, op)
		} else if owner := definitions.KeyUser(old); owner != user {
			im.out.Warnings = append(im.out.Warnings,
				"access key "+id+" stays with user "+owner+"; see 'broker user key add ID --replace --user NAME'")
		}
	}
	if ids := slices.Sorted(maps.Keys(unused)); len(ids) > 0 {
		return im.text.locate("/key_users", fmt.Errorf("%w: %.200q is not in access_keys",
			definitions.ErrInvalid, ids[0]))
	}
	return nil
}

func (im *definitionsImport) planPolicies(ctx context.Context) error {
	exported := map[string]adminapi.Policy{}
	for _, p := range im.exportPolicies() {
		exported[p.Name] = p
	}
	for i, p := range im.file.Policies {
		// An export can have raised the order, which is not a change.
		old, exists := im.store.Get(definitions.KindPolicy, p.Name)
		if exists && p.Order == exported[p.Name].Order {
			p.Order = apiPolicy(old).Order
		}
		op := policyOp(p)
		shown := exported[p.Name]
		shown.Order = apiPolicy(old).Order
		isStored := bytes.Equal(op.Value, policyOp(apiPolicy(old)).Value) || bytes.Equal(op.Value, policyOp(shown).Value)
		if exists && isStored {
			op.Value = old.Value
		} else if err := im.queues.checkTargets(ctx, p, im.queues.listed); err != nil {
			return im.text.locate(fmt.Sprint("/policies/", i), err)
		}
		im.add("policies", i, op)
	}
	return nil
}

// importPlugins passes each plugin its objects. The dry run supplies the changes and warnings for the response.
func (im *definitionsImport) importPlugins(ctx context.Context, dryRun bool) error {
	for _, name := range slices.Sorted(maps.Keys(im.file.Plugins)) {
		if im.exporters[name] == nil {
			return im.text.locate("/plugins/"+name,
				fmt.Errorf("%w: the plugin %.100q is not enabled, or has no definitions", errBadRequest, name))
		}
		for i, object := range im.file.Plugins[name] {
			pointer := fmt.Sprintf("/plugins/%s/%d", name, i)
			changes, warnings, err := im.exporters[name].Import(ctx, object, dryRun)
			if semantic, ok := errors.AsType[*json.SemanticError](err); ok {
				pointer += string(semantic.JSONPointer)
				err = badJSON(err)
			}
			if err != nil {
				return im.text.locate(pointer, err)
			}
			if dryRun {
				for _, change := range changes {
					addChange(&im.out, adminapi.ChangeDetail{Change: change})
				}
				im.out.Warnings = append(im.out.Warnings, warnings...)
			}
		}
	}
	return nil
}
