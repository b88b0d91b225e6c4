package definitions

import (
	"crypto/sha256"
	"fmt"
	"strings"
)

// Names in Storage that belong to no record of a shard's first recordSet.
const (
	laterSetsPrefix = "sets/"
	currentSetName  = laterSetsPrefix + "current" // holds the prefix of the set that is in effect
	setAsidePrefix  = "foreign/"                  // under which earlier builds kept replaced records
)

// recordSet is the part of a Storage that holds the records of one origin. It lets a shard replace more records atomically
// than one write can hold. A replaced set is kept, because it may be the only copy, but is never read.
type recordSet struct {
	storage Storage
	prefix  string // starts the stored names; empty for the first set
}

// currentSet returns the set that is in effect.
func currentSet(storage Storage) (recordSet, error) {
	set := recordSet{storage: storage}
	err := storage.Scan(func(name string, value []byte) error {
		if name == currentSetName {
			set.prefix = string(value)
		}
		return nil
	})
	return set, err
}

// Scan implements Storage.
func (s recordSet) Scan(visit func(name string, value []byte) error) error {
	return s.storage.Scan(func(name string, value []byte) error {
		name, ok := strings.CutPrefix(name, s.prefix)
		if !ok || strings.HasPrefix(name, laterSetsPrefix) || strings.HasPrefix(name, setAsidePrefix) {
			return nil
		}
		return visit(name, value)
	})
}

// Write implements Storage.
func (s recordSet) Write(records map[string][]byte) error {
	prefixed := make(map[string][]byte, len(records))
	for name, value := range records {
		prefixed[s.prefix+name] = value
	}
	return s.storage.Write(prefixed)
}

// replace stores the records as a new set, and then makes that the current one.
func (s recordSet) replace(records []*record) (recordSet, error) {
	var digest uint64
	for _, r := range records {
		digest += r.sum
	}
	// A repeated attempt gets the same prefix, and so takes no more space.
	id := sha256.Sum256(fmt.Append(nil, s.prefix, digest))
	next := recordSet{s.storage, fmt.Sprintf("%s%x/", laterSetsPrefix, id[:8])}
	if err := writeChunks(next, records); err != nil {
		return s, err
	}
	return next, s.storage.Write(map[string][]byte{currentSetName: []byte(next.prefix)})
}
