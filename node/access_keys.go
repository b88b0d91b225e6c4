package node

import (
	"cmp"
	"sync"

	"github.com/leasemq/broker/internal/definitions"
)

// keyOwners tracks the users of the access keys, including keys whose secrets cannot be decrypted.
//
// Between begin and finish, both the old and the new user of a key count as having it. A user who exchanges one credential
// for another therefore never seems to be removed.
type keyOwners struct {
	mu     sync.RWMutex
	users  map[string]string // by key ID
	counts map[string]int    // number of keys, by user
}

// count returns the number of keys that the user has.
func (k *keyOwners) count(name string) int {
	k.mu.RLock()
	defer k.mu.RUnlock()
	return k.counts[name]
}

// userOf returns the user of a key as of the last call of finish.
func (k *keyOwners) userOf(id string) string {
	k.mu.RLock()
	defer k.mu.RUnlock()
	return cmp.Or(k.users[id], id)
}

// begin counts the changed keys for their new users.
func (k *keyOwners) begin(changed []definitions.Entry) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.users == nil {
		k.users = map[string]string{}
		k.counts = map[string]int{}
	}
	for _, e := range changed {
		if !e.Removed() {
			k.counts[definitions.KeyUser(e)]++
		}
	}
}

// finish takes the keys that were passed to begin from their previous users.
func (k *keyOwners) finish(changed []definitions.Entry) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, e := range changed {
		if previous, ok := k.users[e.Name]; ok {
			k.counts[previous]--
			if k.counts[previous] == 0 {
				delete(k.counts, previous)
			}
		}
		if e.Removed() {
			delete(k.users, e.Name)
		} else {
			k.users[e.Name] = definitions.KeyUser(e)
		}
	}
}
