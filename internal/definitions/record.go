package definitions

import "slices"

// maxHistory is how many revisions of an entry are kept.
const maxHistory = 64

// seedVersion is the version of entries that files have seeded. It is the lowest, so that they lose against any change
// that another shard still has when shard 0 starts empty.
const seedVersion = 1

// record is the stored and replicated form of an entry. It outlives the entry's removal, so that neither an outdated
// file nor an outdated copy brings the entry back. It is immutable once the Store has it.
type record struct {
	Entry
	Sealed    []byte     `json:"sealed,omitempty"`   // replaces the Value of an access key outside this process
	History   []revision `json:"history,omitempty"`  // oldest first; the last is the current one
	Truncated bool       `json:"truncated,omitzero"` // History has lost its oldest revisions
}

// revision is one value that an entry has had.
type revision struct {
	Version uint64      `json:"version,omitzero"`
	Print   fingerprint `json:"print,omitempty"`
}

// fingerprint identifies a value in a file without revealing it.
type fingerprint string

const (
	absent  fingerprint = ""    // the file has no such entry
	fromAPI fingerprint = "api" // any change through the API
)

// exists reports whether r, which may be nil, holds an entry.
func (r *record) exists() bool { return r != nil && !r.Removed() }

// current returns the last revision of r, which may be nil.
func (r *record) current() revision {
	if r == nil || len(r.History) == 0 {
		return revision{}
	}
	return r.History[len(r.History)-1]
}

// revise returns the record that follows r, which may be nil.
func (r *record) revise(e Entry, value fingerprint) *record {
	next := &record{Entry: e}
	if r != nil {
		next.History, next.Truncated = r.History, r.Truncated
	}
	if value == fromAPI && r.current().Print == fromAPI {
		next.History = next.History[:len(next.History)-1]
	}
	if len(next.History) >= maxHistory {
		next.History, next.Truncated = next.History[1:], true
	}
	next.History = slices.Concat(next.History, []revision{{e.Version, value}})
	return next
}
