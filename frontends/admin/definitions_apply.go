package admin

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
)

// maxApplyBytes limits an ApplyRequest. It has room for about 300,000 users with a permission each.
const maxApplyBytes = 64 << 20

func appliedFiles(req adminapi.ApplyRequest) (definitions.Files, error) {
	if req.Files == nil {
		return nil, fmt.Errorf("%w: files is required", errBadRequest)
	}
	files := definitions.Files{}
	for _, file := range req.Files {
		kind := definitions.Kind(file.Kind)
		if kind == definitions.KindDisabled || !slices.Contains(definitions.Kinds(), kind) {
			return nil, fmt.Errorf("%w: files have no definitions of the kind %.100q", errBadRequest, kind)
		}
		if files[kind] == nil {
			files[kind] = []definitions.Entry{}
		}
		for name, value := range file.Entries {
			if file.Path == "" || len(file.Path) > definitions.MaxNameBytes {
				return nil, fmt.Errorf("%w: a file needs a path of 1-%d bytes", errBadRequest, definitions.MaxNameBytes)
			}
			files[kind] = append(files[kind], definitions.Entry{
				Key:    definitions.Key{Kind: kind, Name: name},
				Value:  definitions.Encode(value),
				Source: definitions.Source{File: file.Path},
			})
		}
	}
	return files, nil
}

// applyFiles replaces the cluster's entries that came from files.
func (d definitionsAPI) applyFiles(
	a *backend, r *http.Request, req adminapi.ApplyRequest,
) (adminapi.ApplyResult, error) {
	files, err := appliedFiles(req)
	if err != nil {
		return adminapi.ApplyResult{}, err
	}
	plan, err := d.store.PlanFiles(files, req.Force)
	if err != nil {
		return adminapi.ApplyResult{}, err
	}
	changes, warnings, err := d.check(plan.Ops)
	if err != nil {
		return adminapi.ApplyResult{}, err
	}
	for _, e := range changes {
		if e.Kind != definitions.KindPolicy || e.Removed() {
			continue
		}
		if err := a.checkTargets(r.Context(), apiPolicy(e), nil); err != nil {
			return adminapi.ApplyResult{}, fmt.Errorf(
				"%s: %w; if the files declare it, run 'broker reload' on the primary first",
				e.Key, err)
		}
	}
	out := d.describePlan(plan, changes)
	out.Warnings = warnings
	if files[definitions.KindPermission] == nil && d.store.Enforced(definitions.KindPermission) {
		out.Warnings = append(out.Warnings, "acl_file is not set, so the permissions stay as they are")
	}
	if proceed, err := d.confirm(a, r, &out.Outcome, changes, nil); !proceed {
		return out, err
	}
	auditResource(r, fmt.Sprintf("%d changes", len(out.Changes)))
	c := callerOf(r)
	result, err := d.store.ApplyFiles(definitions.WithRemote(r.Context(), c.remote), c.principal.Name, plan)
	out.PendingShards = result.PendingShards
	out.PendingNodes = result.PendingNodes
	if err == nil {
		d.addFirstAdmin(r, &out.Outcome)
	}
	return out, err
}

func (d definitionsAPI) describePlan(
	plan definitions.FilePlan, changes []definitions.Entry,
) (out adminapi.ApplyResult) {
	reordered := false
	for _, e := range changes {
		if e.Kind == definitions.KindPolicyOrder {
			reordered = true
			continue
		}
		old, _ := d.store.Get(e.Kind, e.Name)
		out.Details = append(out.Details, entryDetail(describeChange(old, e), old, e))
	}
	if reordered {
		var names []string
		for _, e := range d.store.Policies(changes...) {
			names = append(names, e.Name)
		}
		out.Details = append(out.Details, adminapi.ChangeDetail{Change: fmt.Sprintf("order the policies: %q", names)})
	}
	for _, kind := range plan.Enforces {
		out.Details = append(out.Details, adminapi.ChangeDetail{Change: fmt.Sprintf("turn on the check of %ss", kind)})
		out.Effects = append(out.Effects,
			fmt.Sprintf("the file of %ss has no entries, so every client that needs one is refused; "+
				"the check stays on even if you remove the file", kind))
	}
	for _, detail := range out.Details {
		out.Changes = append(out.Changes, detail.Change)
	}
	for _, key := range plan.Conflicts {
		out.Conflicts = append(out.Conflicts, key.String())
	}
	return out
}

// describeChange describes the replacement of an entry, without secrets.
func describeChange(old, next definitions.Entry) string {
	subject := strings.ReplaceAll(string(next.Kind), "_", " ") + " " + next.Name
	before := old.PublicValue()
	after := next.PublicValue()
	switch {
	case next.Removed():
		return "remove " + subject
	case old.Removed() && after == "":
		return "add " + subject
	case old.Removed():
		return "add " + subject + ": " + after
	case next.Kind == definitions.KindUser:
		return "change the password of " + subject
	case before == after:
		return "change the secret of " + subject
	}
	return fmt.Sprintf("change %s from %s to %s", subject, before, after)
}
