package definitions

import (
	"bytes"
	"slices"
)

// kindLastPolicies has one entry, whose value lists the policy entries that a standalone broker last read from its files.
const kindLastPolicies Kind = "last_policies"

// rememberPolicies stores the policies of the files, for a start that lacks them.
func (s *Store) rememberPolicies() error {
	var entries []Entry
	for _, kind := range []Kind{KindPolicy, KindPolicyOrder} {
		for _, e := range s.ownFiles()[kind] {
			entries = append(entries, Entry{Key: e.Key, Value: e.Value})
		}
	}
	slices.SortFunc(entries, func(a, b Entry) int { return a.compare(b.Key) })
	e := Entry{Key: Key{Kind: kindLastPolicies}}
	if len(entries) > 0 {
		e.Value = Encode(entries)
	}
	var old []byte
	if r := s.record(e.Key); r != nil {
		old = r.Value
	}
	if bytes.Equal(old, e.Value) {
		return nil
	}
	return s.publish([]*record{s.newRecord(e)}, true)
}

// replaceOmitted returns the records that keep a start from losing or exposing messages when the files no longer have a
// kind. The broker may have been started without its configuration by mistake.
func (s *Store) replaceOmitted(kind Kind, file string, stored []*record) (records []*record) {
	log := s.opts.Logger.With("kind", kind, "file", file)
	switch kind {
	case KindPolicy:
		for _, e := range lastPolicies(stored) {
			records = append(records, s.newRecord(Entry{Key: e.Key, Value: e.Value}))
		}
		if len(records) > 0 {
			log.Warn("policies that came from a file are no longer configured, and apply until 'broker policy rm'")
		}
	case KindUser, KindAccessKey, KindPermission:
		log.Warn("access rules that came from a file are no longer configured, and do not apply; " +
			"their check stays on until 'broker store disable-check'")
		// Any removed entry keeps the check on, and no real one has an empty name.
		records = append(records, s.newRecord(Entry{Key: Key{Kind: kind}}))
	case KindRole:
		log.Warn("access rules that came from a file are no longer configured, and do not apply")
	default:
		log.Warn("settings that came from a file are no longer configured, and do not apply")
	}
	return records
}

// lastPolicies returns the policy entries that came from files when the store was last used, by a standalone broker or
// by a cluster.
func lastPolicies(stored []*record) (entries []Entry) {
	ofCluster := slices.ContainsFunc(stored, func(r *record) bool { return r.Kind == kindSeeded })
	for _, r := range stored {
		isPolicy := r.Kind == KindPolicy || r.Kind == KindPolicyOrder
		switch {
		case r.Removed():
		case r.Kind == kindLastPolicies && !ofCluster:
			return Decode[[]Entry](r.Entry)
		case isPolicy && r.Source.File != "":
			entries = append(entries, r.Entry)
		}
	}
	return entries
}

// newRecord returns the record of an entry that needs no encryption, with the next version.
func (s *Store) newRecord(e Entry) *record {
	e.Version, e.Time = s.nextVersion()
	r := &record{Entry: e}
	r.setEncoded(Encode(r))
	return r
}
