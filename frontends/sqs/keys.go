package sqs

import (
	"cmp"

	"github.com/leasemq/broker/frontends/sqs/internal/sigv4"
	"github.com/leasemq/broker/internal/cowmap"
	"github.com/leasemq/broker/plugins"
)

// keySet is an immutable set of access keys. A request takes a key's secret and user from the same set, so an old
// secret never acts as the key's new user.
type keySet struct {
	*sigv4.Verifier
	byID cowmap.Map[signingKey]
}

// signingKey is an access key as it was when it verified a request. It is zero for an unsigned request.
type signingKey struct{ id, user, secret string }

// with returns a copy of s with the given changes, by ID. An empty secret removes its key.
func (s *keySet) with(changes map[string]plugins.Credential) *keySet {
	secrets := make(map[string]string, len(changes))
	keys := make(map[string]*signingKey, len(changes))
	for id, c := range changes {
		secrets[id] = c.Secret
		keys[id] = nil
		if c.Secret != "" {
			keys[id] = &signingKey{id: id, user: cmp.Or(c.User, id), secret: c.Secret}
		}
	}
	return &keySet{Verifier: s.With(secrets), byID: s.byID.With(keys)}
}

// has reports whether the key is in s, with the same user and secret.
func (s *keySet) has(key signingKey) bool {
	current := s.byID.Get(key.id)
	return current != nil && *current == key
}
