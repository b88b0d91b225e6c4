package definitions

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
	"sync/atomic"
)

// A name that has lost its last credential and returns with another secret belongs to another person. The store remembers
// enough to tell, and reports the name as reused until Options.Retire has stopped what its former holder set up.

// kindHolder has an entry for each name that has lost its last credential. A standalone broker also has one for each name in
// its files, because those can change while it is stopped.
const kindHolder Kind = "holder"

// holder is the value of a kindHolder entry.
type holder struct {
	Secrets []string `json:"secrets"`       // the fingerprints of the name's latest credentials
	Gone    bool     `json:"gone,omitzero"` // the name has lost them all
}

// fingerprints identifies the secrets of a user's credentials. For a password, that is its hash.
func fingerprints(user string, credentials []Entry) (all []string) {
	for _, e := range credentials {
		secret := Decode[User](e).Hash
		if e.Kind == KindAccessKey {
			secret = Decode[AccessKey](e).Secret
		}
		if secret == "" {
			continue // a key that cannot be decrypted identifies nobody
		}
		sum := sha256.Sum256([]byte(user + "\x00" + secret))
		all = append(all, hex.EncodeToString(sum[:8]))
	}
	slices.Sort(all)
	return all
}

// replacedBy reports whether credentials make another person the holder of a name.
func (h holder) replacedBy(user string, credentials []Entry) bool {
	if !h.Gone || len(credentials) == 0 {
		return false
	}
	known := func(secret string) bool { return slices.Contains(h.Secrets, secret) }
	return !slices.ContainsFunc(fingerprints(user, credentials), known)
}

// holderIndex finds the access keys of a user, and the reused names. All fields but reused are guarded by table.mu.
type holderIndex struct {
	users  map[string]string        // by key ID
	keys   map[string][]string      // IDs, by user
	stale  []string                 // the names whose holder has changed since the last refresh
	reused atomic.Pointer[[]string] // sorted; may be nil
}

// moveKey records a changed access key, and marks its old and new user as stale.
func (x *holderIndex) moveKey(key Entry) {
	if x.users == nil {
		x.users = map[string]string{}
		x.keys = map[string][]string{}
	}
	if old, ok := x.users[key.Name]; ok {
		x.keys[old] = slices.DeleteFunc(x.keys[old], func(id string) bool { return id == key.Name })
		if len(x.keys[old]) == 0 {
			delete(x.keys, old)
		}
		delete(x.users, key.Name)
		x.stale = append(x.stale, old)
	}
	if !key.Removed() {
		user := KeyUser(key)
		x.users[key.Name] = user
		x.keys[user] = append(x.keys[user], key.Name)
		x.stale = append(x.stale, user)
	}
}

func (x *holderIndex) reusedNames() []string {
	if names := x.reused.Load(); names != nil {
		return *names
	}
	return nil
}

// Reused reports whether a name has a new holder, who must not be served until the work of the former one is retired. It is
// true before the subscribers get the new credential, and does not block.
func (t *table) Reused(user string) bool {
	_, found := slices.BinarySearch(t.holders.reusedNames(), user)
	return found
}

// CountReused returns the number of names for which Reused is true.
func (t *table) CountReused() int { return len(t.holders.reusedNames()) }

// refreshHoldersLocked updates the index after a change.
func (t *table) refreshHoldersLocked(changed []Entry) {
	x := &t.holders
	for _, e := range changed {
		switch e.Kind {
		case KindUser:
			x.stale = append(x.stale, e.Name)
		case KindAccessKey:
			x.moveKey(e)
		}
	}
	var reused []string
	for _, user := range append(x.stale, x.reusedNames()...) {
		if h := t.holderLocked(user); h.Gone && h.replacedBy(user, t.credentialsLocked(user)) {
			reused = append(reused, user)
		}
	}
	slices.Sort(reused)
	x.reused.Store(new(slices.Compact(reused)))
	x.stale = nil
}

func (t *table) holderLocked(user string) holder {
	if r := t.records[kindHolder][user]; r.exists() {
		return Decode[holder](r.Entry)
	}
	return holder{}
}

// credentialsLocked returns the password and the access keys of a user.
func (t *table) credentialsLocked(user string) (all []Entry) {
	if e := t.entries[KindUser][user]; e != nil {
		all = append(all, *e)
	}
	for _, id := range t.holders.keys[user] {
		all = append(all, *t.entries[KindAccessKey][id])
	}
	return all
}

// holderOf returns what to remember about a name that has credentials.
func (t *table) holderOf(user string, credentials []Entry) holder {
	fromFile := func(e Entry) bool { return e.Source.File != "" }
	if t.clustered || !slices.ContainsFunc(credentials, fromFile) {
		return holder{}
	}
	return holder{Secrets: fingerprints(user, credentials)}
}

// holdersAfter returns the holders of the names whose credentials a batch changes.
func (t *table) holdersAfter(batch []*record) map[string]holder {
	t.mu.RLock()
	defer t.mu.RUnlock()
	replaced := map[Key]bool{}
	gained := map[string][]Entry{} // has every name that the batch concerns
	concern := func(user string, credentials ...Entry) { gained[user] = append(gained[user], credentials...) }
	for _, r := range batch {
		user := r.Name
		switch r.Kind {
		case KindUser:
			concern(user)
		case KindAccessKey:
			if old, ok := t.holders.users[r.Name]; ok {
				concern(old)
			}
			user = KeyUser(r.Entry)
		default:
			continue
		}
		replaced[r.Key] = true
		if r.exists() {
			concern(user, r.Entry)
		}
	}

	next := map[string]holder{}
	for user, after := range gained {
		before := t.credentialsLocked(user)
		for _, e := range before {
			if !replaced[e.Key] {
				after = append(after, e)
			}
		}
		switch {
		case t.Reused(user), len(before) == 0 && t.holderLocked(user).replacedBy(user, after):
			// The former holder is remembered until it is retired.
		case len(after) > 0:
			next[user] = t.holderOf(user, after)
		case len(before) > 0:
			next[user] = holder{Secrets: fingerprints(user, before), Gone: true}
		}
	}
	return next
}

// currentHolders returns the holders of a standalone broker's names, after its files have been read.
func (t *table) currentHolders() map[string]holder {
	t.mu.RLock()
	defer t.mu.RUnlock()
	next := map[string]holder{}
	for user := range t.records[kindHolder] {
		if t.entries[KindUser][user] == nil && t.holders.keys[user] == nil {
			h := t.holderLocked(user)
			h.Gone = len(h.Secrets) > 0
			next[user] = h
		}
	}
	users := slices.AppendSeq(slices.Collect(maps.Keys(t.entries[KindUser])), maps.Keys(t.holders.keys))
	for _, user := range users {
		if !t.Reused(user) {
			next[user] = t.holderOf(user, t.credentialsLocked(user))
		}
	}
	return next
}

// holderRecords returns the records of the holders that differ from the stored ones. The zero holder needs no entry.
func (s *Store) holderRecords(holders map[string]holder) (batch []*record) {
	for user, h := range holders {
		s.mu.RLock()
		old := s.holderLocked(user)
		s.mu.RUnlock()
		if h.Gone == old.Gone && slices.Equal(h.Secrets, old.Secrets) {
			continue
		}
		e := Entry{Key: Key{kindHolder, user}}
		if len(h.Secrets) > 0 {
			e.Value = Encode(h)
		}
		batch = append(batch, s.newRecord(e))
	}
	return batch
}

// RetireFormerHolders passes the reused names to Options.Retire, and then gives them to their new holders. Every write calls
// it. The writer must also call it once its engine runs, and from time to time, because a failure leaves the names blocked.
func (s *Store) RetireFormerHolders(ctx context.Context) {
	if len(s.holders.reusedNames()) == 0 || !s.isWriter() {
		return
	}
	ctx = context.WithoutCancel(ctx) // the new holders cannot log in until this has succeeded
	s.retiring.Lock()
	defer s.retiring.Unlock()
	users := s.holders.reusedNames()
	var err error
	if s.opts.Retire != nil && len(users) > 0 {
		err = s.opts.Retire(ctx, users)
	}
	if err == nil {
		err = s.asWriter(ctx, func() error { return s.publish(s.holderRecords(s.newHolders(users)), false) })
	}
	if err != nil {
		s.opts.Logger.Error("cannot stop the work of a name's former user; retrying", "users", quoteNames(users), "error", err)
	}
}

// newHolders returns the holders of names whose former holders are retired.
func (t *table) newHolders(users []string) map[string]holder {
	t.mu.RLock()
	defer t.mu.RUnlock()
	next := map[string]holder{}
	for _, user := range users {
		next[user] = t.holderOf(user, t.credentialsLocked(user))
	}
	return next
}
