package definitions

import (
	"errors"
	"fmt"
	"maps"
	"slices"
)

// kindConfigured has an entry for each kind of access rule that the files of a standalone broker had at its last start.
const kindConfigured Kind = "configured"

// dropFileRecords deletes the entries of a cluster's files from a store that was restored standalone, and returns the other
// records. It calls replaceOmitted for each kind of access rule that came from files before, and no longer does.
func (s *Store) dropFileRecords(storage Storage, stored []*record) (kept []*record, err error) {
	edits := map[string][]byte{}
	before := map[Kind]string{}
	marked := map[Kind]bool{}
	for _, r := range stored {
		switch {
		case r.Kind == kindConfigured:
			before[Kind(r.Name)] = r.Source.File
			marked[Kind(r.Name)] = true
		case r.Kind == kindSeeded || r.Source.File != "":
			before[r.Kind] = r.Source.File
			edits[r.storedName()] = nil
		default:
			kept = append(kept, r)
		}
	}
	for _, kind := range []Kind{KindUser, KindAccessKey, KindPermission, KindRole} {
		mark := Entry{Key: Key{kindConfigured, string(kind)}, Source: Source{File: s.ownFiles().path(kind)}}
		if mark.Source.File != "" && (!marked[kind] || before[kind] != mark.Source.File) {
			edits[mark.storedName()] = Encode(mark)
		} else if mark.Source.File == "" && before[kind] != "" {
			edits[mark.storedName()] = nil
			for _, r := range s.replaceOmitted(kind, before[kind]) {
				edits[r.storedName()] = r.encoded
				kept = append(kept, r)
			}
		}
	}
	if r := s.lastPoliciesOfCluster(stored); r != nil {
		edits[r.storedName()] = r.encoded
		kept = append(kept, r)
	}
	if len(edits) == 0 {
		return kept, nil
	}
	return kept, storage.Write(edits)
}

// path names a file that configures a kind, or returns "".
func (f fileEntries) path(kind Kind) string {
	if kind.needsFile() && f[kind] != nil && len(f[kind]) == 0 {
		return "a file without entries" // it turns the check on too
	}
	if len(f[kind]) == 0 {
		return ""
	}
	return f[kind][slices.Min(slices.Collect(maps.Keys(f[kind])))].Source.File
}

// followFiles updates the records of a standalone broker after its files have been read.
func (s *Store) followFiles() error {
	if err := s.removeShadowed(); err != nil {
		return err
	}
	if s.terms.Load() > 0 { // until then, the stored holders are unknown
		if err := s.publish(s.holderRecords(s.currentHolders()), false); err != nil {
			return err
		}
	}
	if err := s.rememberExternal(); err != nil {
		return err
	}
	return s.rememberFollowed()
}

// removeShadowed removes the entries from the API that a standalone broker's files have replaced. They would otherwise
// return when the file drops them.
func (s *Store) removeShadowed() error {
	var batch []*record
	for _, entries := range s.ownFiles() {
		for _, e := range entries {
			if r := s.record(e.Key); r.exists() {
				batch = append(batch, s.newRecord(Entry{Key: e.Key, Source: e.Source}))
			}
		}
	}
	return s.publish(batch, false)
}

// PlanDisableCheck returns a function that turns off the check of a kind in the storage of a stopped standalone broker,
// by deleting the records of removed entries. The function is nil if no record keeps the check on. PlanDisableCheck
// fails if the kind has entries, or if the records are those of a cluster.
func PlanDisableCheck(storage Storage, kind Kind) (disable func() error, err error) {
	set, err := currentSet(storage)
	if err != nil {
		return nil, err
	}
	stored, err := New(Options{}).scan(set)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(stored, func(r *record) bool { return r.Kind == kindSeeded }) {
		return nil, errors.New("this is a copy of a cluster's data, and a cluster cannot turn off a check")
	}
	deletions := map[string][]byte{}
	for _, r := range stored {
		switch {
		case r.Key == Key{kindConfigured, string(kind)}:
			return nil, fmt.Errorf("%s turned the check on at the last start; "+
				"first start the broker once without that setting", r.Source.File)
		case kind == KindUser && r.Kind == KindRole && IsFirstAdmin(r.Name) && !r.exists():
			deletions[r.storedName()] = nil // it came with the first credential, and would keep the admin API locked
		case r.Key == Key{kindExternal, string(kind)}:
			deletions[r.storedName()] = nil
		case r.Kind != kind:
		case r.exists():
			return nil, fmt.Errorf("the check still has entries, such as %s; start the broker and remove them first", r.Key)
		default:
			deletions[r.storedName()] = nil
		}
	}
	if len(deletions) == 0 {
		return nil, nil
	}
	return func() error { return set.Write(deletions) }, nil
}
