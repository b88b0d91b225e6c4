package node

import (
	"cmp"
	"context"
	"encoding/json/v2"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/declared"
	"github.com/leasemq/broker/internal/definitions"
)

const (
	sectionPolicies = "policies"
	sectionQuotas   = "quotas"
)

// followedKind holds what the sections for policies and quotas have in common.
type followedKind struct {
	node    *Node
	files   definitions.Files
	pending []definitions.Entry // set by survey; see definitions.Store.Pending
}

// survey examines the entries of a kind, and keeps the pending changes to the kinds in also as well.
func (f *followedKind) survey(section string, kind definitions.Kind, also ...definitions.Kind) declared.Survey {
	survey := declared.Survey{Section: section, Empty: len(f.files[kind]) == 0, Entries: map[declared.Key]string{}}
	for _, e := range f.files[kind] {
		survey.Entries[declared.Key{Section: section, Name: e.Name}] = "" // the definitions notice a command themselves
	}
	f.pending = slices.DeleteFunc(f.node.definitions.Pending(f.files), func(e definitions.Entry) bool {
		return e.Kind != kind && !slices.Contains(also, e.Kind)
	})
	for _, e := range f.pending {
		if e.Kind == kind && e.Removed() {
			k := declared.Key{Section: section, Name: e.Name}
			survey.Departures = append(survey.Departures, declared.Departure{Key: k, Undo: f.describe(e)[0]})
		}
	}
	return survey
}

// describe compares a pending change with the entry in effect.
func (f *followedKind) describe(e definitions.Entry) (changes []declared.Change) {
	current, exists := f.node.definitions.Get(e.Kind, e.Name)
	subject := fmt.Sprintf("%s %s", e.Kind, e.Name)
	before := valuesOf(current)
	after := valuesOf(e)
	switch {
	case e.Removed():
		return []declared.Change{{Action: declared.Removed, Subject: subject, Old: declared.Summary(before)}}
	case !exists:
		return []declared.Change{{Action: declared.Created, Subject: subject, New: declared.Summary(after)}}
	}
	return declared.Compare(subject, before, after)
}

// valuesOf returns the settings of a policy or quota for display.
func valuesOf(e definitions.Entry) map[string]string {
	values := map[string]string{}
	if e.Kind == definitions.KindQuota {
		var limits map[string]int64
		_ = json.Unmarshal(e.Value, &limits) // a removed entry has none
		for name, limit := range limits {
			values[name] = fmt.Sprint(limit)
		}
		return values
	}
	p := definitions.Decode[definitions.Policy](e)
	var s queuesettings.Settings
	_ = s.UnmarshalJSON(p.Settings) // validated before they were stored
	maps.Copy(values, s.Texts())
	values["match"] = p.Match
	values["apply_to"] = strings.Join(p.ApplyTo, ",")
	return values
}

// apply makes some of the pending changes, and reports those that are selected.
func (f *followedKind) apply(
	ctx context.Context, pass *declared.Pass, changes []definitions.Entry, reported func(definitions.Entry) bool,
) error {
	var described []declared.Change
	for _, e := range changes {
		if reported(e) {
			described = append(described, f.describe(e)...)
		}
	}
	if !pass.DryRun {
		if err := f.node.definitions.ApplyPending(ctx, f.files, changes); err != nil {
			return err
		}
	}
	pass.Changed(described...)
	return nil
}

// quotaSection implements declared.Section for the quotas of a broker that follows its files.
type quotaSection struct{ followedKind }

// Survey implements declared.Section.
func (s *quotaSection) Survey(context.Context, declared.Memory) (declared.Survey, error) {
	return s.survey(sectionQuotas, definitions.KindQuota), nil
}

// Apply implements declared.Section.
func (s *quotaSection) Apply(ctx context.Context, pass *declared.Pass) error {
	changes := slices.DeleteFunc(slices.Clone(s.pending), func(e definitions.Entry) bool {
		return e.Removed() && !pass.Undo[declared.Key{Section: sectionQuotas, Name: e.Name}]
	})
	return s.apply(ctx, pass, changes, definitions.Entry.Removed) // a reload reports the others with its settings
}

// policySection implements declared.Section for the policies of a broker that follows its files.
type policySection struct {
	followedKind
	// withheld says why all former policies stay in effect, or is nil. They depend on each other, so applying a part of an
	// edit could discard messages too.
	withheld error
	invalid  error // is like withheld, but no confirmation helps
}

// check refuses policies that do not fit those which were set through the API of a single broker.
func (s *policySection) check(undo map[declared.Key]bool) {
	if s.node.config.Clustered() {
		_, s.invalid = s.node.access.check(opsOf(s.changes(undo))...)
	}
}

func (s *policySection) refusal() error { return cmp.Or(s.invalid, s.withheld) }

// Survey implements declared.Section.
func (s *policySection) Survey(context.Context, declared.Memory) (declared.Survey, error) {
	return s.survey(sectionPolicies, definitions.KindPolicy, definitions.KindPolicyOrder), nil
}

// changes returns the pending changes that apply if the given departures are undone.
func (s *policySection) changes(undo map[declared.Key]bool) []definitions.Entry {
	if s.refusal() != nil {
		return nil
	}
	undone := func(name string) bool { return undo[declared.Key{Section: sectionPolicies, Name: name}] }
	return slices.DeleteFunc(slices.Clone(s.pending), func(e definitions.Entry) bool {
		_, stays := s.node.definitions.Get(definitions.KindPolicy, e.Name) // a policy that stays keeps its position too
		return e.Removed() && stays && !undone(e.Name)
	})
}

// takesBack reports whether the files lack a policy, one of its settings, or a queue that it matches.
func (s *policySection) takesBack() bool {
	for _, e := range s.pending {
		if e.Kind != definitions.KindPolicy {
			continue
		}
		for _, c := range s.describe(e) {
			reselects := c.Setting == "match" || c.Setting == "apply_to"
			if reselects || c.New == "" {
				return true
			}
		}
	}
	return false
}

// Apply implements declared.Section.
func (s *policySection) Apply(ctx context.Context, pass *declared.Pass) error {
	changes := s.changes(pass.Undo)
	if err := s.refusal(); err != nil {
		pass.Refuse(sectionPolicies, "", "the edited policies were not applied", err)
		return nil
	}
	before := s.order(nil)
	after := s.order(changes)
	isPolicy := func(e definitions.Entry) bool { return e.Kind == definitions.KindPolicy }
	if err := s.apply(ctx, pass, changes, isPolicy); err != nil {
		return err
	}
	inBoth := func(list, other []string) string {
		return strings.Join(slices.DeleteFunc(slices.Clone(list), func(n string) bool { return !slices.Contains(other, n) }), ", ")
	}
	if old, next := inBoth(before, after), inBoth(after, before); old != next {
		pass.Changed(declared.Change{Action: declared.Changed, Subject: sectionPolicies, Setting: "order", Old: old, New: next})
	}
	return nil
}

// order returns the names of the policies that the changes would leave, by precedence.
func (s *policySection) order(changes []definitions.Entry) (names []string) {
	for _, e := range s.node.definitions.Policies(changes...) {
		names = append(names, e.Name)
	}
	return names
}

func opsOf(changes []definitions.Entry) (ops []definitions.Op) {
	for _, e := range changes {
		ops = append(ops, definitions.Op{Key: e.Key, Value: e.Value})
	}
	return ops
}
