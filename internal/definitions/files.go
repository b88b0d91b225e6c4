package definitions

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
)

// Files holds the entries of a configuration and its files. A kind is nil if nothing configures it, and empty if, for
// example, its file has only comments.
//
// Each entry needs a Key, a Value and Source.File. The same file must always give the same values, so a value cannot
// contain a random salt.
type Files map[Kind][]Entry

// fileEntries holds Files by kind and name. It is immutable.
type fileEntries map[Kind]map[string]Entry

func (f Files) index() fileEntries {
	files := fileEntries{}
	for kind, entries := range f {
		if entries == nil {
			continue
		}
		files[kind] = make(map[string]Entry, len(entries))
		for _, e := range entries {
			files[kind][e.Name] = e
		}
	}
	return files
}

// SetFiles gives the store the current entries of this node's files. On a standalone broker, they take effect at once,
// even on a full disk, except for what Pending returns; call Sync next. A cluster node uses them only to seed a new
// cluster, and for Problems and PlanOwnFiles.
func (s *Store) SetFiles(f Files) {
	first := s.ownFiles() == nil
	changed := s.setFiles(f.index())
	if first {
		return
	}
	for _, e := range changed {
		s.audit(context.Background(), e)
	}
}

// PreviewSetFiles returns the entries that SetFiles and ApplyPending would change, including removed ones.
func (s *Store) PreviewSetFiles(f Files) (changed []Entry) {
	if s.clustered {
		return nil
	}
	old := s.ownFiles()
	next := f.index()
	for _, kind := range Kinds() {
		for name, e := range next[kind] {
			if !bytes.Equal(e.Value, old[kind][name].Value) {
				changed = append(changed, e)
			}
		}
		for name, e := range old[kind] {
			if next[kind][name].Removed() {
				changed = append(changed, Entry{Key: e.Key, Source: e.Source})
			}
		}
	}
	return changed
}

// seed gives a new cluster the entries of this node's files. The caller is the writer, and holds s.writing.
func (s *Store) seed(ctx context.Context) error {
	if s.Loaded() {
		return nil
	}
	_, now := s.nextVersion()
	files := s.ownFiles()
	var batch []*record
	for _, entries := range files {
		for _, e := range entries {
			if s.record(e.Key) != nil {
				continue // it comes from the API of a standalone broker whose data this cluster has taken
			}
			if err := s.admit(e); err != nil {
				s.opts.Logger.Error("cannot apply a definition", "kind", e.Kind, "name", e.Name, "error", err)
				continue // Problems reports the difference
			}
			e.Source.Node = s.opts.Cluster.Node
			e.Version = seedVersion
			e.Time = now
			batch = append(batch, &record{Entry: e})
		}
	}
	for _, kind := range Kinds() {
		if files[kind] != nil || !kind.needsFile() {
			batch = append(batch, seededMark(kind, now))
		}
	}
	return s.commit(ctx, batch, false)
}

// FilePlan describes what it takes to give a cluster the entries of a set of files.
type FilePlan struct {
	Ops       []Op   // the entries that get another value or are removed, sorted by key
	Conflicts []Key  // the entries that differ from the files because the API has changed or removed them, sorted
	Enforces  []Kind // the kinds whose check a file without entries turns on

	adoptions []Op   // the entries from the API that equal the files, and so belong to them again
	node      string // the node whose own files these are, if any
}

// PlanFiles compares files with the cluster's entries. The plan keeps the conflicting entries, unless force is set.
// On a standalone broker, the error wraps ErrInvalid.
func (s *Store) PlanFiles(f Files, force bool) (FilePlan, error) {
	if !s.clustered {
		return FilePlan{}, fmt.Errorf("%w: a standalone broker applies its own files; "+
			"edit them, and run 'broker reload'", ErrInvalid)
	}
	files := f.index()
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.compareLocked(files, force), nil
}

// PlanOwnFiles is like PlanFiles for the files of this cluster node, and keeps the conflicting entries. If these files have
// no users, access keys or roles, the operator manages access from elsewhere. The plan then removes no entry that the
// operator has applied, unless these files have entries of its kind. It leaves policies and quotas to Pending.
func (s *Store) PlanOwnFiles() FilePlan {
	s.mu.RLock()
	defer s.mu.RUnlock()
	plan := s.compareLocked(s.files, false)
	if s.files[KindUser] == nil && s.files[KindAccessKey] == nil && s.files[KindRole] == nil {
		plan.Ops = slices.DeleteFunc(plan.Ops, func(op Op) bool {
			return s.files[op.Kind] == nil && op.replaces.Source.Node == ""
		})
	}
	plan.Ops = slices.DeleteFunc(plan.Ops, func(op Op) bool { return op.Kind.Followed() })
	plan.node = s.opts.Cluster.Node
	return plan
}

// compareLocked plans the changes that make the records match the files. With force, the files also replace entries
// that were set through the API.
func (t *table) compareLocked(files fileEntries, force bool) (plan FilePlan) {
	for _, kind := range Kinds() {
		withoutACLFile := kind == KindPermission && files[kind] == nil
		if kind == KindDisabled || withoutACLFile {
			continue
		}
		for name, e := range files[kind] {
			plan.add(Op{Key: e.Key, Value: e.Value, file: e.Source.File, replaces: t.records[kind][name]}, force)
		}
		// An Op without a value deletes an entry that its file no longer lists.
		for name, r := range t.records[kind] {
			if _, listed := files[kind][name]; !listed && r.file() != "" {
				plan.add(Op{Key: r.Key, file: r.file(), replaces: r}, force)
			}
		}
		emptyFile := kind.needsFile() && files[kind] != nil && len(files[kind]) == 0
		if emptyFile && !t.enforcedLocked(kind) {
			plan.Enforces = append(plan.Enforces, kind)
		}
	}
	slices.SortFunc(plan.Ops, func(a, b Op) int { return a.compare(b.Key) })
	slices.SortFunc(plan.Conflicts, Key.compare)
	return plan
}

// add decides what happens to one entry, to which op would give its value in the files.
func (p *FilePlan) add(op Op, force bool) {
	current := op.replaces
	fromAPI := current != nil && current.Source.File == ""
	if current != nil && bytes.Equal(current.Value, op.Value) {
		if fromAPI {
			p.adoptions = append(p.adoptions, op)
		}
		return
	}
	if fromAPI {
		p.Conflicts = append(p.Conflicts, op.Key)
	}
	if force || !fromAPI {
		p.Ops = append(p.Ops, op)
	}
}

// ApplyFiles is like Apply for a plan whose Ops have passed Plan. It fails with ErrChanged if one of the plan's entries
// has changed since PlanFiles. A plan above MaxWriteBytes is stored in parts, so it must be repeated after a failover.
func (s *Store) ApplyFiles(ctx context.Context, user string, plan FilePlan) (result Result, err error) {
	err = s.asWriter(ctx, func() error {
		for _, op := range slices.Concat(plan.Ops, plan.adoptions) {
			if s.record(op.Key) != op.replaces {
				return fmt.Errorf("%s was %w; try again", op.Key, ErrChanged)
			}
		}
		var batch []*record
		version, now := s.nextVersion()
		for _, op := range plan.Ops {
			e := Entry{
				Key:     op.Key,
				Value:   op.Value,
				Source:  Source{File: op.file, Node: plan.node, User: user},
				Version: version,
				Time:    now,
			}
			batch = append(batch, &record{Entry: e})
			result.Changed = append(result.Changed, op.Key)
		}
		for _, op := range plan.adoptions {
			r := op.replaces.rewrite()
			r.Source = Source{File: op.file, Node: plan.node, User: user}
			r.Overrides = ""
			batch = append(batch, r)
		}
		for _, kind := range plan.Enforces {
			batch = append(batch, seededMark(kind, now))
		}
		err := s.commit(ctx, batch, true)
		if errors.Is(err, errTooLarge) {
			return s.commit(ctx, batch, false)
		}
		return err
	})
	if err != nil {
		return Result{}, err
	}
	s.RetireFormerHolders(ctx)
	result.PendingShards, result.PendingNodes = s.awaitOthers(ctx)
	return result, nil
}

// file returns the file that had r's entry when files were last applied, or "". The record may be nil.
func (r *record) file() string {
	switch {
	case r == nil:
		return ""
	case r.Removed():
		return r.Overrides
	}
	return cmp.Or(r.Source.File, r.Overrides)
}
