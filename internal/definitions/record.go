package definitions

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json/v2"
	"fmt"
	"time"
)

// seedVersion is the version of entries that files have seeded. It is the lowest, so that they lose against any change
// that another shard still has when shard 0 starts empty.
const seedVersion = 1

// record is the stored and replicated form of an entry. It is kept after the entry's removal, so that neither an outdated
// file nor an outdated copy brings the entry back. It is immutable once the Store has it.
type record struct {
	Entry
	Sealed []byte `json:"sealed,omitempty"` // replaces the Value of an access key outside this process
	// Overrides is the file whose entry the API has changed or removed, until the two are equal again.
	Overrides string `json:"overrides,omitempty"`
	// Rewrites counts the changes since Version that have kept the value, such as a new encryption key. They get no
	// version of their own, which could win against a removal that a restored writer has not heard of yet.
	Rewrites int    `json:"rewrites,omitzero"`
	Proof    []byte `json:"proof,omitempty"`   // for the origin, an ID encrypted with the cluster secret
	Cluster  string `json:"cluster,omitempty"` // for the origin, the Cluster.Name under which it was written

	KeyUser string `json:"key_user,omitzero"` // repeats AccessKey.User for a node that cannot decrypt Sealed

	encoded []byte
	sum     uint64 // a hash of encoded
	oldKey  bool   // Sealed uses a key other than the current one
}

// seededMark returns the record that marks a kind as seeded.
func seededMark(kind Kind, now time.Time) *record {
	return &record{Entry: Entry{Key: Key{kindSeeded, string(kind)}, Version: seedVersion, Time: now}}
}

// exists reports whether r, which may be nil, holds an entry.
func (r *record) exists() bool { return r != nil && !r.Removed() }

// rewrite returns a copy of r that supersedes it.
func (r *record) rewrite() *record {
	next := *r
	next.Rewrites++
	return &next
}

// supersedes reports whether r replaces old, which may be nil. The order is total, so copies that exchange their records
// become equal. Of two seeds, the earlier one wins.
func (r *record) supersedes(old *record) bool {
	if old == nil {
		return true
	}
	order := cmp.Or(
		cmp.Compare(r.Version, old.Version),
		old.Time.Compare(r.Time),
		cmp.Compare(r.Rewrites, old.Rewrites),
		cmp.Compare(r.sum, old.sum),
	)
	return order > 0
}

// unreadable reports whether r, which may be nil, is an access key that this node cannot decrypt.
func (r *record) unreadable() bool {
	return r.exists() && r.Kind == KindAccessKey && Decode[AccessKey](r.Entry).Secret == ""
}

// storedName returns the name of the record in Storage.
func (k Key) storedName() string { return string(k.Kind) + "/" + k.Name }

// encode completes a new record.
func (r *record) encode(keys *Keyring) (err error) {
	stored := *r
	if r.Kind == KindAccessKey && r.exists() {
		if stored.Sealed, err = keys.seal(r.Name, r.Value); err != nil {
			return err
		}
		stored.Value = nil
		r.oldKey = false
		stored.KeyUser = Decode[AccessKey](r.Entry).User
	}
	r.setEncoded(marshal(&stored))
	return nil
}

func (r *record) setEncoded(b []byte) {
	sum := sha256.Sum256(b)
	r.encoded = b
	r.sum = binary.BigEndian.Uint64(sum[:])
}

// decodeRecord keeps b.
func decodeRecord(b []byte, keys *Keyring) (*record, error) {
	r := new(record)
	if err := json.Unmarshal(b, r); err != nil {
		return nil, fmt.Errorf("decode a definition: %w", err)
	}
	if r.Sealed != nil {
		if r.Value, r.oldKey = keys.open(r.Name, r.Sealed); r.Value == nil {
			r.Value = Encode(AccessKey{User: r.KeyUser})
		}
	}
	r.setEncoded(b)
	return r, nil
}
