package definitions

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"
)

// Options configures a Store. The zero value gives a store that keeps its entries only in memory.
type Options struct {
	// CheckPolicies validates the sorted policies that a write through the API would leave. It may be nil.
	CheckPolicies func([]Entry) error
}

// Store holds a node's copy of the definitions. It is safe for concurrent use.
type Store struct {
	opts Options

	writing     sync.Mutex
	subscribers []func([]Entry)

	mu      sync.RWMutex
	records map[Kind]map[string]*record
	counts  map[Kind]int
	version uint64
}

// New returns an empty store.
func New(o Options) *Store {
	return &Store{opts: o, records: map[Kind]map[string]*record{}, counts: map[Kind]int{}}
}

// Get returns an entry, and whether it exists.
func (s *Store) Get(kind Kind, name string) (Entry, bool) {
	if r := s.record(Key{kind, name}); r.exists() {
		return r.Entry, true
	}
	return Entry{}, false
}

func (s *Store) record(k Key) *record {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.records[k.Kind][k.Name]
}

// Removed reports whether an entry is known to have been removed.
func (s *Store) Removed(kind Kind, name string) bool {
	r := s.record(Key{kind, name})
	return r != nil && r.Removed()
}

// Count returns the number of entries of a kind.
func (s *Store) Count(kind Kind) int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.counts[kind]
}

// Enforced reports whether entries of a kind must be enforced even on a node that has no file for them. It stays true
// after the last entry is removed.
func (s *Store) Enforced(kind Kind) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return len(s.records[kind]) > 0
}

// List returns the entries of a kind, sorted by name.
func (s *Store) List(kind Kind) (entries []Entry) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, name := range slices.Sorted(maps.Keys(s.records[kind])) {
		if r := s.records[kind][name]; r.exists() {
			entries = append(entries, r.Entry)
		}
	}
	return entries
}

// Page returns up to limit entries of a kind whose names sort after the given one and contain search.
func (s *Store) Page(kind Kind, search, after string, limit int) (entries []Entry, more bool) {
	entries = slices.DeleteFunc(s.List(kind), func(e Entry) bool { return e.Name <= after || !strings.Contains(e.Name, search) })
	return entries[:min(limit, len(entries))], len(entries) > limit
}

// Subscribe calls apply with all entries, and then with the entries of each change, including removed ones. Calls do not
// overlap, and a write is confirmed only after they have returned. The function may read the store, but not write to it.
func (s *Store) Subscribe(apply func(changed []Entry)) {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.subscribers = append(s.subscribers, apply)
	var all []Entry
	for _, kind := range Kinds() {
		all = append(all, s.List(kind)...)
	}
	apply(all)
}

// Apply makes all changes or none, on behalf of a user of the API. It works on any node. An Op that would leave its
// entry as it is succeeds, even if the entry comes from a file. The error of a single Op is an *OpError.
func (s *Store) Apply(_ context.Context, user string, ops ...Op) (result Result, err error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	changed, err := s.plan(ops)
	if err != nil {
		return result, err
	}
	for i, e := range changed {
		changed[i].Source.User = user
		result.Changed = append(result.Changed, e.Key)
	}
	s.install(changed)
	return result, nil
}

// Plan returns what Apply would change according to this node's copy, or the error that it would return.
func (s *Store) Plan(ops ...Op) (result Result, err error) {
	changed, err := s.plan(ops)
	for _, e := range changed {
		result.Changed = append(result.Changed, e.Key)
	}
	return result, err
}

// SetFiles makes the entries from files equal to f.
func (s *Store) SetFiles(f Files) {
	s.writing.Lock()
	defer s.writing.Unlock()
	var changed []Entry
	listed := map[Key]bool{}
	for _, e := range f.Entries {
		listed[e.Key] = true
		if old, _ := s.Get(e.Kind, e.Name); !bytes.Equal(old.Value, e.Value) {
			changed = append(changed, e)
		}
	}
	for _, kind := range Kinds() {
		for _, e := range s.List(kind) {
			if e.Source.File != "" && !listed[e.Key] {
				changed = append(changed, Entry{Key: e.Key, Source: e.Source})
			}
		}
	}
	s.install(changed)
}

func (s *Store) install(changed []Entry) {
	s.mu.Lock()
	s.version++
	for i, e := range changed {
		changed[i].Version, changed[i].Time = s.version, time.Now()
		if s.records[e.Kind] == nil {
			s.records[e.Kind] = map[string]*record{}
		}
		old := s.records[e.Kind][e.Name]
		if old.exists() {
			s.counts[e.Kind]--
		}
		if !e.Removed() {
			s.counts[e.Kind]++
		}
		s.records[e.Kind][e.Name] = old.revise(changed[i], fromAPI)
	}
	s.mu.Unlock()
	for _, apply := range s.subscribers {
		apply(changed)
	}
}

// plan validates ops and returns the entries that they change.
func (s *Store) plan(ops []Op) (changed []Entry, err error) {
	listed := make(map[Key]bool, len(ops))
	for i, op := range ops {
		old, _ := s.Get(op.Kind, op.Name)
		err := op.check(old)
		if listed[op.Key] {
			err = fmt.Errorf("%w: %s is listed twice", ErrInvalid, op.Key)
		}
		if err != nil {
			return nil, &OpError{i, err}
		}
		listed[op.Key] = true
		if !bytes.Equal(old.Value, op.Value) {
			changed = append(changed, Entry{Key: op.Key, Value: op.Value})
		}
	}
	if err := s.checkPolicies(changed); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return changed, nil
}

// check returns why op cannot replace old, which is the zero value if there is no such entry.
func (op Op) check(old Entry) error {
	switch {
	case !slices.Contains(Kinds(), op.Kind):
		return fmt.Errorf("%w: unknown kind %.100q", ErrInvalid, op.Kind)
	case op.Name == "" || len(op.Name) > MaxNameBytes || !utf8.ValidString(op.Name):
		return fmt.Errorf("%w: %s: use a name of 1-%d bytes in UTF-8", ErrInvalid, op.Key, MaxNameBytes)
	case op.Value != nil && (len(op.Value) > MaxValueBytes || op.Value.Kind() != '{' || !op.Value.IsValid()):
		return fmt.Errorf("%w: %s: use a JSON object of at most %d bytes", ErrInvalid, op.Key, MaxValueBytes)
	case op.MustExist && old.Removed():
		return fmt.Errorf("%s: %w", op.Key, ErrNotFound)
	case old.Source.File != "" && !bytes.Equal(old.Value, op.Value):
		return fmt.Errorf("%s is %w: edit %s", op.Key, ErrFromFile, old.Source)
	case op.Create && !old.Removed():
		return fmt.Errorf("%s %w", op.Key, ErrExists)
	case op.IfVersion != 0 && op.IfVersion != old.Version:
		return fmt.Errorf("%s was %w; try again", op.Key, ErrChanged)
	}
	return nil
}

func (s *Store) checkPolicies(changed []Entry) error {
	if s.opts.CheckPolicies == nil || !slices.ContainsFunc(changed, func(e Entry) bool { return e.Kind == KindPolicy }) {
		return nil
	}
	return s.opts.CheckPolicies(s.policiesAfter(changed))
}

// policiesAfter returns the sorted policies that the given changes would leave.
func (s *Store) policiesAfter(changed []Entry) []Entry {
	byName := map[string]Entry{}
	for _, e := range slices.Concat(s.List(KindPolicy), changed) {
		if e.Kind == KindPolicy {
			byName[e.Name] = e
		}
	}
	policies := slices.DeleteFunc(slices.Collect(maps.Values(byName)), Entry.Removed)
	SortPolicies(policies)
	return policies
}
