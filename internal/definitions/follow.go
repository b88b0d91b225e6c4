package definitions

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
)

// A standalone broker and a single broker on a database follow the policies and quotas in their own files. Unlike a user,
// such an entry may have to stay after it has left the files. The node decides that: it calls Pending, and passes the
// changes that it has chosen to ApplyPending.

// kindLastPolicies has one entry, whose value lists the policies and quotas that a standalone broker has in effect from
// its files, including those that the files no longer have.
const kindLastPolicies Kind = "last_policies"

// Followed reports whether entries of this kind change through ApplyPending.
func (k Kind) Followed() bool { return k == KindPolicy || k == KindPolicyOrder || k == KindQuota }

// Pending returns the changes that would give this broker the policies and quotas of the files, including removals. It
// leaves the entries that were set through the API.
func (s *Store) Pending(f Files) (changes []Entry) {
	if !s.clustered {
		changes = slices.DeleteFunc(s.PreviewSetFiles(f), func(e Entry) bool { return !e.Kind.Followed() })
		slices.SortFunc(changes, func(a, b Entry) int { return a.compare(b.Key) })
		return changes
	}
	files := f.index()
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, op := range s.compareLocked(files, false).Ops {
		// The operator manages this kind from elsewhere, with 'broker definitions apply'.
		foreign := files[op.Kind] == nil && op.replaces.Source.Node == ""
		if op.Kind.Followed() && !foreign {
			changes = append(changes, Entry{Key: op.Key, Value: op.Value, Source: Source{File: op.file}})
		}
	}
	return changes
}

// ApplyPending makes some of the changes that Pending has returned for the same files.
func (s *Store) ApplyPending(ctx context.Context, f Files, changes []Entry) error {
	if s.clustered {
		_, err := s.ApplyFiles(ctx, "", s.planPending(f.index(), changes))
		return err
	}
	if len(changes) == 0 {
		return nil
	}
	return s.asWriter(ctx, func() error {
		for _, e := range s.editFiles(changes) {
			s.audit(ctx, e)
		}
		return s.followFiles()
	})
}

func (s *Store) planPending(files fileEntries, changes []Entry) FilePlan {
	chosen := map[Key]bool{}
	for _, e := range changes {
		chosen[e.Key] = true
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	all := s.compareLocked(files, false)
	return FilePlan{
		Ops:       slices.DeleteFunc(all.Ops, func(op Op) bool { return !chosen[op.Key] }),
		adoptions: slices.DeleteFunc(all.adoptions, func(op Op) bool { return !op.Kind.Followed() }),
		node:      s.opts.Cluster.Node,
	}
}

// editFiles changes the entries that a standalone broker has from its files, and returns those whose effect changes.
func (t *table) editFiles(changes []Entry) []Entry {
	return t.update(func() []Entry {
		t.files = maps.Collect(maps.All(t.files))
		for _, kind := range Kinds() {
			if kind.Followed() {
				t.files[kind] = maps.Clone(t.files[kind])
			}
		}
		for _, e := range changes {
			put(t.files, e.Key, e)
			if e.Removed() {
				delete(t.files[e.Kind], e.Name)
			}
		}
		return t.resolveAllLocked()
	})
}

// withFormer returns the configured entries, but with the former policies, and with the former quotas that they lack.
// New quotas apply at once, so that no new user logs in without them.
func withFormer(configured, former fileEntries) fileEntries {
	files := maps.Collect(maps.All(configured))
	files[KindPolicy] = nil
	files[KindPolicyOrder] = nil
	files[KindQuota] = maps.Clone(configured[KindQuota])
	for kind, entries := range former {
		if !kind.Followed() {
			continue
		}
		for name, e := range entries {
			current, listed := configured[kind][name]
			if listed && (kind == KindQuota || bytes.Equal(current.Value, e.Value)) {
				e = current // the file may have another path now
			}
			if !listed {
				e.Version = seedVersion // the API can change it now, and takes version 0 for an entry that does not exist
			}
			put(files, e.Key, e)
		}
	}
	return files
}

// LeftOver reports whether a standalone broker has an entry from a file that no longer lists it.
func (t *table) LeftOver(k Key) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	_, inEffect := t.files[k.Kind][k.Name]
	_, listed := t.configured[k.Kind][k.Name]
	return inEffect && !listed
}

// releaseLeftovers lets the records that the API has just written replace the entries that were left over.
func (s *Store) releaseLeftovers(written []Key) error {
	var removals []Entry
	for _, k := range written {
		if s.LeftOver(k) {
			removals = append(removals, Entry{Key: k})
		}
	}
	if len(removals) == 0 {
		return nil
	}
	s.editFiles(removals)
	return s.rememberFollowed()
}

// rememberFollowed stores the policies and quotas that are in effect from files, for the next start.
func (s *Store) rememberFollowed() error {
	var entries []Entry
	for kind, byName := range s.ownFiles() {
		if kind.Followed() {
			entries = slices.AppendSeq(entries, maps.Values(byName))
		}
	}
	e := lastPoliciesEntry(entries)
	var old []byte
	if r := s.record(e.Key); r != nil {
		old = r.Value
	}
	if bytes.Equal(old, e.Value) {
		return nil
	}
	return s.publish([]*record{s.newRecord(e)}, true)
}

func lastPoliciesEntry(entries []Entry) Entry {
	e := Entry{Key: Key{Kind: kindLastPolicies}}
	if len(entries) > 0 {
		slices.SortFunc(entries, func(a, b Entry) int { return a.compare(b.Key) })
		e.Value = Encode(entries)
	}
	return e
}

// recallFollowed puts into effect what rememberFollowed has stored.
func (s *Store) recallFollowed() {
	r := s.record(Key{Kind: kindLastPolicies})
	if !r.exists() {
		return
	}
	former := fileEntries{}
	for _, e := range Decode[[]Entry](r.Entry) {
		e.Source.File = cmp.Or(e.Source.File, "an earlier configuration") // 0.2.0 stored no path
		put(former, e.Key, e)
	}
	s.update(func() []Entry {
		s.files = withFormer(s.configured, former)
		return s.resolveAllLocked()
	})
}

// lastPoliciesOfCluster returns the record that lets a standalone broker recall the policies and quotas of a cluster's
// files. It returns nil if the records are not those of a cluster.
func (s *Store) lastPoliciesOfCluster(stored []*record) *record {
	if !slices.ContainsFunc(stored, func(r *record) bool { return r.Kind == kindSeeded }) {
		return nil
	}
	var entries []Entry
	for _, r := range stored {
		if r.Kind.Followed() && r.exists() && r.Source.File != "" {
			entries = append(entries, Entry{Key: r.Key, Value: r.Value, Source: Source{File: r.Source.File}})
		}
	}
	return s.newRecord(lastPoliciesEntry(entries))
}
