package access

import (
	"encoding/binary"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/change"
)

// User identifies the client for which the broker acts later, as it does for a binding or a delayed message. It holds
// enough to check that client's permissions again while the client is offline.
type User struct {
	Name     string   `json:"name,omitzero"`
	ClientID string   `json:"client_id,omitzero"`
	Groups   []string `json:"groups,omitzero"` // assigned by the authenticator
	Listed   bool     `json:"listed,omitzero"` // see core.Principal
}

// Equal reports whether u and o are the same user with the same groups.
func (u User) Equal(o User) bool {
	return u.Name == o.Name && u.ClientID == o.ClientID && u.Listed == o.Listed && slices.Equal(u.Groups, o.Groups)
}

// retiredPrefix starts the name of a retired user. A name in a password file cannot have a colon.
const retiredPrefix = "removed:"

// Retire returns the user who replaces u in what u has set up, once an operator has removed u. It has no permissions, and a
// new user with u's name is a different user.
func (u User) Retire() User { return User{Name: retiredPrefix + u.Name, Listed: true} }

// Retired reports whether u is a result of [User.Retire].
func (u User) Retired() bool { return u.Listed && strings.HasPrefix(u.Name, retiredPrefix) }

// UnmarshalJSONFrom also accepts the obsolete member from_key, which exported definitions may have.
func (u *User) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	type fields User
	var v struct {
		fields
		FromKey bool `json:"from_key"`
	}
	err := json.UnmarshalDecode(d, &v)
	*u = User(v.fields)
	return err
}

// flagListed is a flag of an encoded User. Do not reuse the value 2, which stored records may have set.
const flagListed = 1

// Append encodes a byte of flags, the length-prefixed name and client ID, the number of groups and the groups.
func (u User) Append(b []byte) []byte {
	var flags byte
	if u.Listed {
		flags |= flagListed
	}
	b = change.AppendString(change.AppendString(append(b, flags), u.Name), u.ClientID)
	b = binary.AppendUvarint(b, uint64(len(u.Groups)))
	for _, g := range u.Groups {
		b = change.AppendString(b, g)
	}
	return b
}

// ReadUser decodes the result of [User.Append]. The caller checks r.Failed.
func ReadUser(r *change.Reader) User {
	flags := r.Byte()
	u := User{Listed: flags&flagListed != 0, Name: string(r.Bytes()), ClientID: string(r.Bytes())}
	for n := r.Uvarint(); n > 0 && !r.Failed; n-- {
		u.Groups = append(u.Groups, string(r.Bytes()))
	}
	return u
}
