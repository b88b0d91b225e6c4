// Package jwks selects the signing keys in a JSON Web Key Set (RFC 7517).
package jwks

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
)

// Algorithms lists the accepted signature algorithms. All use public keys. With an HMAC algorithm, the key that verifies a
// token can also sign one, so anyone who can read the key set could forge tokens.
var Algorithms = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}

// A Filter removes the unusable keys from one provider's key set, as section 5 recommends. It is safe for concurrent use.
type Filter struct {
	Log   *slog.Logger
	Parse func(key json.RawMessage) error // fails if the caller's library cannot use a key

	previous atomic.Pointer[[]byte] // the last set, whose problems have been logged
}

// A Set is the result of a [Filter].
type Set struct {
	JSON    []byte   // a key set with the usable keys
	IDs     []string // the "kid" of each usable key, which may be empty
	Skipped []error  // one for each other key
}

// Apply filters a key set. It logs the skipped keys unless the set is the same as in the previous call.
func (f *Filter) Apply(text []byte) (set Set, _ error) {
	var all, usable struct {
		Keys []json.RawMessage `json:"keys"`
	}
	if json.Unmarshal(text, &all) != nil || all.Keys == nil {
		return set, errors.New(`invalid key set: expected a JSON object with a "keys" array`)
	}
	for i, raw := range all.Keys {
		id, key, err := f.signingKey(raw)
		if err != nil {
			set.Skipped = append(set.Skipped, fmt.Errorf("key %d (kid %.100q): %w", i+1, id, err))
			continue
		}
		usable.Keys = append(usable.Keys, key)
		set.IDs = append(set.IDs, id)
	}
	set.JSON, _ = json.Marshal(usable) // cannot fail, because every key is valid JSON

	if previous := f.previous.Swap(&text); previous == nil || !bytes.Equal(*previous, text) {
		for _, err := range set.Skipped {
			f.Log.Warn("skipped a key in the key set", "error", err)
		}
		if len(set.IDs) == 0 {
			f.Log.Warn("the key set has no usable signing key")
		}
	}
	return set, nil
}

// signingKey returns a key without the thumbprints of its certificate. They play no part in verifying a token, and
// several providers encode them in a way that parsers refuse.
func (f *Filter) signingKey(raw json.RawMessage) (id string, key json.RawMessage, _ error) {
	var members map[string]json.RawMessage
	var k struct{ Kid, Kty, Use, Alg, Crv string }
	if err := json.Unmarshal(raw, &k); err != nil {
		return k.Kid, nil, err
	}
	switch {
	case k.Use == "enc" || k.Crv == "X25519":
		return k.Kid, nil, errors.New("it is meant for encryption")
	case k.Kty == "oct":
		return k.Kid, nil, errors.New("it is a shared secret; use RSA, ECDSA or Ed25519")
	case k.Alg != "" && !slices.Contains(Algorithms, k.Alg):
		return k.Kid, nil, fmt.Errorf("unsupported algorithm %.32q", k.Alg)
	}
	_ = json.Unmarshal(raw, &members) // it is an object, as k shows
	delete(members, "x5t")
	delete(members, "x5t#S256")
	key, _ = json.Marshal(members) // cannot fail, because every member is valid JSON
	return k.Kid, key, f.Parse(key)
}
