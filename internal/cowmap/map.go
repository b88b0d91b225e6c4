// Package cowmap provides an immutable map with cheap updates. Readers need no lock, and see a batch of changes either
// completely or not at all.
package cowmap

import (
	"hash/maphash"
	"iter"
	"maps"
)

// fanout is the width of both levels of the table. With 100,000 keys, an update copies about 25 of them.
const fanout = 64

// Map maps strings to values. The zero value is empty.
type Map[V any] struct {
	seed maphash.Seed
	root *[fanout]*[fanout]map[string]*V
	size int
}

func (m Map[V]) locate(key string) (i, j uint64) {
	h := maphash.String(m.seed, key)
	return h % fanout, h / fanout % fanout
}

// Len returns the number of keys.
func (m Map[V]) Len() int { return m.size }

// Get returns the key's value, or nil.
func (m Map[V]) Get(key string) *V {
	if m.size == 0 {
		return nil
	}
	i, j := m.locate(key)
	if m.root[i] == nil {
		return nil
	}
	return m.root[i][j][key]
}

// With returns a copy of m with the given values. A nil value removes its key.
func (m Map[V]) With(changes map[string]*V) Map[V] {
	if len(changes) == 0 {
		return m
	}
	if m.root == nil {
		m.seed = maphash.MakeSeed()
	}
	m.root = clone(m.root)
	var copied [fanout]uint64 // one bit for each leaf
	for key, value := range changes {
		i, j := m.locate(key)
		if copied[i] == 0 {
			m.root[i] = clone(m.root[i])
		}
		if copied[i]&(1<<j) == 0 {
			m.root[i][j] = maps.Collect(maps.All(m.root[i][j]))
			copied[i] |= 1 << j
		}
		leaf := m.root[i][j]
		m.size -= len(leaf)
		if value == nil {
			delete(leaf, key)
		} else {
			leaf[key] = value
		}
		m.size += len(leaf)
	}
	return m
}

func clone[T any](p *T) *T {
	if p == nil {
		return new(T)
	}
	return new(*p)
}

// All yields the keys and values in no particular order.
func (m Map[V]) All() iter.Seq2[string, *V] {
	return func(yield func(string, *V) bool) {
		if m.root == nil {
			return
		}
		for _, branch := range m.root {
			if branch == nil {
				continue
			}
			for _, leaf := range branch {
				for key, value := range leaf {
					if !yield(key, value) {
						return
					}
				}
			}
		}
	}
}
