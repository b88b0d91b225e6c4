package definitions

import (
	"bytes"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// table holds the entries that are in effect. In a cluster, these are the records. On a standalone broker, the files come
// first, and only entries from the API have records.
type table struct {
	clustered bool
	origin    atomic.Pointer[string] // the result of Origin; may be nil
	loaded    atomic.Bool            // the result of Loaded
	external  sync.Map               // the set of kinds that were passed to SetExternal

	updating    sync.Mutex // held from a change until the subscribers have it
	subscribers []func([]Entry)

	mu         sync.RWMutex
	records    map[Kind]map[string]*record
	configured fileEntries                // the node's files
	files      fileEntries                // equals configured, except for the policies and quotas of a standalone broker; see Pending
	entries    map[Kind]map[string]*Entry // those in effect
	version    uint64                     // the highest of any record
	digest     uint64                     // the sum of the records' hashes; equal on nodes with equal records
	problems   *[]Problem                 // cached; nil after a change that can affect them
	holders    holderIndex
}

// Origin returns the random ID of the cluster whose definitions are in effect on this node, or "" if they have none. It does
// not block.
func (t *table) Origin() string {
	if id := t.origin.Load(); id != nil {
		return *id
	}
	return ""
}

// Loaded reports whether a cluster node has put the cluster's definitions into effect. It does not block.
func (t *table) Loaded() bool { return t.loaded.Load() }

// Seeded is like Loaded, but is already true while the subscribers apply the first definitions.
func (t *table) Seeded() bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.seededLocked()
}

// Get returns an entry, and whether it exists.
func (t *table) Get(kind Kind, name string) (Entry, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if e := t.entries[kind][name]; e != nil {
		return *e, true
	}
	return Entry{}, false
}

// Removed reports whether an entry is known to have been removed, whatever this node's files say.
func (t *table) Removed(kind Kind, name string) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.records[kind][name] != nil && t.entries[kind][name] == nil
}

// Count returns the number of entries of a kind.
func (t *table) Count(kind Kind) int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return len(t.entries[kind])
}

// Enforced reports whether the check for entries of a kind is on. It stays true after the last entry is removed,
// unless all entries came from the files of a standalone broker.
func (t *table) Enforced(kind Kind) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.enforcedLocked(kind)
}

// HasFile reports whether this node's settings name a file for users or permissions, even an empty one.
func (t *table) HasFile(kind Kind) bool { return kind.needsFile() && t.ownFiles()[kind] != nil }

func (t *table) enforcedLocked(kind Kind) bool {
	hasFile := t.files[kind] != nil
	if t.clustered {
		hasFile = t.records[kindSeeded][string(kind)] != nil
	}
	if hasFile && kind.needsFile() {
		return true
	}
	if t.omittedLocked(kind) {
		return true
	}
	return len(t.records[kind]) > 0 || len(t.entries[kind]) > 0
}

// List returns the entries of a kind, sorted by name.
func (t *table) List(kind Kind) []Entry {
	return values(t.sorted(kind, func(string) bool { return true }))
}

// Page returns up to limit entries of a kind whose names sort after the given one and contain search.
func (t *table) Page(kind Kind, search, after string, limit int) (entries []Entry, more bool) {
	found := t.sorted(kind, func(name string) bool { return name > after && strings.Contains(name, search) })
	return values(found[:min(limit, len(found))]), len(found) > limit
}

func (t *table) sorted(kind Kind, match func(name string) bool) (found []*Entry) {
	t.mu.RLock()
	for name, e := range t.entries[kind] {
		if match(name) {
			found = append(found, e)
		}
	}
	t.mu.RUnlock()
	slices.SortFunc(found, func(a, b *Entry) int { return strings.Compare(a.Name, b.Name) })
	return found
}

func values(pointers []*Entry) (entries []Entry) {
	for _, e := range pointers {
		entries = append(entries, *e)
	}
	return entries
}

// Subscribe calls apply with all entries, and then with the entries of each change, including removed ones. The list is
// empty if only the results of Removed or Enforced may have changed. Calls do not overlap, and a write is confirmed only
// after they have returned. The function may read the store, but not write to it.
func (t *table) Subscribe(apply func(changed []Entry)) {
	t.updating.Lock()
	defer t.updating.Unlock()
	t.subscribers = append(t.subscribers, apply)
	var all []Entry
	for _, kind := range Kinds() {
		all = append(all, t.List(kind)...)
	}
	apply(all)
}

func (t *table) record(k Key) *record {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.records[k.Kind][k.Name]
}

// selectRecords returns the matching records. The marks of seeded kinds come last, so that storage never has a mark
// without its entries.
func (t *table) selectRecords(match func(*record) bool) (found []*record) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	var marks []*record
	for kind, records := range t.records {
		for _, r := range records {
			switch {
			case !match(r):
			case kind == kindSeeded:
				marks = append(marks, r)
			default:
				found = append(found, r)
			}
		}
	}
	return append(found, marks...)
}

func (t *table) allRecords() []*record { return t.selectRecords(func(*record) bool { return true }) }

func (t *table) state() (version, digest uint64) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.version, t.digest
}

func (t *table) ownFiles() fileEntries {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.files
}

func (t *table) seededLocked() bool { return len(t.records[kindSeeded]) > 0 }

// install puts records into effect. With replace, it forgets all others.
func (t *table) install(batch []*record, replace bool) {
	if len(batch) == 0 && !replace {
		return
	}

	var seeded bool
	t.update(func() (changed []Entry) {
		if replace {
			clear(t.records)
			t.version = 0
			t.digest = 0
		}
		for _, r := range batch {
			if old := t.records[r.Kind][r.Name]; old != nil {
				t.digest -= old.sum
			}
			put(t.records, r.Key, r)
			t.version = max(t.version, r.Version)
			t.digest += r.sum
			if r.Kind == kindHolder {
				t.holders.stale = append(t.holders.stale, r.Name)
			}
			if t.affectsProblemsLocked(r) {
				t.problems = nil
			}
		}

		seeded = t.seededLocked()
		if replace || slices.ContainsFunc(batch, func(r *record) bool { return r.Kind == kindSeeded }) {
			return t.resolveAllLocked()
		}
		for _, r := range batch {
			changed = t.resolveLocked(changed, r.Key)
		}
		return changed
	})

	// A new origin admits this shard to others, so it must follow the disconnection of the old origin's users.
	var id string
	if r := t.record(originKey()); r != nil {
		id = string(r.Value)
	}
	t.origin.Store(&id)
	t.loaded.Store(seeded)
}

// affectsProblemsLocked reports whether a record that was just installed can change the result of Store.Problems. Finding
// the problems visits every entry, which a fleet that is managed through the API must not pay for at each write.
func (t *table) affectsProblemsLocked(r *record) bool {
	_, inFile := t.files[r.Kind][r.Name]
	firstOfKind := len(t.records[r.Kind]) == 1
	return inFile || firstOfKind || r.Source.File != "" || r.Overrides != "" || r.Kind == KindAccessKey
}

// setFiles replaces the node's own files, and returns the entries in effect that this changes.
func (t *table) setFiles(files fileEntries) []Entry {
	return t.update(func() []Entry {
		former := t.files
		t.configured = files
		t.files = files
		if former != nil && !t.clustered {
			t.files = withFormer(files, former)
		}
		return t.resolveAllLocked()
	})
}

func (t *table) update(change func() []Entry) []Entry {
	t.updating.Lock()
	defer t.updating.Unlock()
	t.mu.Lock()
	changed := change()
	t.refreshHoldersLocked(changed)
	t.mu.Unlock()
	for _, apply := range t.subscribers {
		apply(changed)
	}
	return changed
}

func (t *table) resolveAllLocked() (changed []Entry) {
	t.problems = nil
	for _, kind := range Kinds() {
		for name := range t.entries[kind] {
			changed = t.resolveLocked(changed, Key{kind, name})
		}
		for name := range t.records[kind] {
			changed = t.resolveLocked(changed, Key{kind, name})
		}
		for name := range t.files[kind] {
			changed = t.resolveLocked(changed, Key{kind, name})
		}
	}
	slices.SortFunc(changed, func(a, b Entry) int { return a.compare(b.Key) })
	return changed
}

// resolveLocked updates the entry in effect for a key, and appends it to changed if it has a new value.
func (t *table) resolveLocked(changed []Entry, k Key) []Entry {
	if !slices.Contains(Kinds(), k.Kind) {
		return changed
	}
	old := t.entries[k.Kind][k.Name]
	r := t.records[k.Kind][k.Name]
	var next *Entry
	switch own, inFile := t.files[k.Kind][k.Name]; {
	case inFile && !t.clustered:
		next = new(own)
	case r.exists():
		next = &r.Entry
	case old == nil:
		return changed
	default:
		delete(t.entries[k.Kind], k.Name)
		return append(changed, Entry{Key: k, Source: old.Source})
	}
	put(t.entries, k, next)
	if old != nil && bytes.Equal(old.Value, next.Value) {
		return changed
	}
	return append(changed, *next)
}

func put[V any](m map[Kind]map[string]V, k Key, value V) {
	if m[k.Kind] == nil {
		m[k.Kind] = map[string]V{}
	}
	m[k.Kind][k.Name] = value
}
