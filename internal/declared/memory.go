package declared

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
)

// Memory holds the entries that the configuration has declared, and that have not been undone.
type Memory map[Key]Remembered

// Remembered is the stored form of an entry.
type Remembered struct {
	Key
	// Digests has the digest of the declared value. Until a new value is known to be in effect, it also has the earlier ones.
	Digests []string `json:"digests,omitempty"`
	// LeftOver means that only a confirmed reload may undo the entry.
	LeftOver bool `json:"left_over,omitzero"`
}

// Digest returns a short hash of a text.
func Digest(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:16])
}

// Declared reports whether the configuration gave an entry this value.
func (m Memory) Declared(k Key, value string) bool {
	return slices.Contains(m[k].Digests, Digest(value))
}

// Missing returns the remembered keys of a section that are not among its entries.
func (m Memory) Missing(s Survey) (keys []Key) {
	for k := range m {
		if _, listed := s.Entries[k]; k.Section == s.Section && !listed {
			keys = append(keys, k)
		}
	}
	return keys
}

// NeedsConfirmation reports whether a departure may be an accident, so that only a confirmed reload may undo it. The
// argument doubtful says that the whole configuration may not be meant for this store.
func (m Memory) NeedsConfirmation(s Survey, d Departure, doubtful bool) bool {
	remembered, known := m[d.Key] // an earlier release remembered nothing
	return doubtful || s.Empty || !known || remembered.LeftOver
}

// Before returns the memory to store before the surveyed sections are applied. A crash then leaves no entry unknown.
func (m Memory) Before(surveys []Survey, leftovers []Departure) Memory {
	next := maps.Clone(m)
	for _, s := range surveys {
		for k, value := range s.Entries {
			digests := m[k].Digests
			if !m.Declared(k, value) {
				digests = append(slices.Clip(digests), Digest(value))
			}
			next[k] = Remembered{Key: k, Digests: digests}
		}
	}
	for _, d := range leftovers {
		next[d.Key] = Remembered{Key: d.Key, Digests: m[d.Key].Digests, LeftOver: true}
	}
	return next
}

// After returns the memory to store after a pass. It forgets the earlier values, and the entries that are no longer in
// effect, except where the pass was refused.
func (m Memory) After(surveys []Survey, pass *Pass) Memory {
	refused := map[Key]bool{}
	for _, r := range pass.Refusals {
		refused[r.Key] = true
	}
	wasRefused := func(k Key) bool { return refused[Key{Section: k.Section, Name: k.Name}] }

	next := maps.Clone(m)
	for _, s := range surveys {
		for _, k := range m.Missing(s) {
			if !wasRefused(k) {
				delete(next, k)
			}
		}
		for _, d := range s.Departures {
			if !pass.Undo[d.Key] {
				next[d.Key] = m[d.Key]
			}
		}
		for k, value := range s.Entries {
			if !wasRefused(k) {
				next[k] = Remembered{Key: k, Digests: []string{Digest(value)}}
			}
		}
	}
	return next
}
