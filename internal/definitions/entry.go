package definitions

import (
	"cmp"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"time"
)

// Kind is the type of an entry. The names are stored.
type Kind string

// The kinds of entries, each with the form of its names and the type of its values.
const (
	KindUser       Kind = "user"       // user name; User
	KindDisabled   Kind = "disabled"   // user name; Disabled. No file has such entries.
	KindAccessKey  Kind = "access_key" // access key ID; AccessKey
	KindPermission Kind = "permission" // user:NAME, user:*, group:NAME, anonymous or pattern; Permission
	KindRole       Kind = "role"       // a subject as in admin.roles; Role
	KindQuota      Kind = "quota"      // user name, or * for the default; Quota
	KindPolicy     Kind = "policy"     // policy name; Policy

	// KindPolicyOrder holds the position of a policy in its file. It is a separate entry so that the API cannot change it.
	KindPolicyOrder Kind = "policy_order"
	// kindSeeded has an entry for each kind that files have seeded. A cluster without any is new.
	kindSeeded Kind = "seeded"
	kindOrigin Kind = "origin" // see originKey
)

// Kinds returns all kinds.
func Kinds() []Kind {
	return []Kind{
		KindUser, KindDisabled, KindAccessKey, KindPermission, KindRole, KindQuota, KindPolicy, KindPolicyOrder,
	}
}

// needsFile reports whether a setting names a file for entries of this kind. Even without entries, such a file turns on
// the kind's check.
func (k Kind) needsFile() bool { return k == KindUser || k == KindPermission }

// Limits of a write through the API.
const (
	MaxNameBytes  = 1 << 10
	MaxValueBytes = 1 << 20
	MaxWriteBytes = 32 << 20 // the stored size of all entries that one call of Store.Apply changes
)

// Errors of Store.Apply.
var (
	ErrInvalid     = errors.New("invalid definition")
	ErrNotFound    = errors.New("not found")
	ErrExists      = errors.New("already exists")
	ErrChanged     = errors.New("changed by another request")
	ErrFromFile    = errors.New("defined in a file") // only on a standalone broker; the message names the file
	ErrUnavailable = errors.New("the definitions cannot be changed now")
)

// Key identifies an entry.
type Key struct {
	Kind Kind   `json:"kind"`
	Name string `json:"name"`
}

// String returns the kind and the quoted name, for messages.
func (k Key) String() string { return fmt.Sprintf("%s %.200q", k.Kind, k.Name) }

func (k Key) compare(other Key) int {
	return cmp.Or(cmp.Compare(k.Kind, other.Kind), cmp.Compare(k.Name, other.Name))
}

// Source says where the last change of an entry came from.
type Source struct {
	File string `json:"file,omitempty"` // a path or setting; empty if the change was made through the API
	Node string `json:"node,omitempty"` // the node whose file seeded the entry
	User string `json:"user,omitempty"` // the caller of the API
}

// String describes where an entry was defined.
func (s Source) String() string {
	switch {
	case s.File == "":
		return "the API"
	case s.Node == "":
		return s.File
	}
	return s.File + " on node " + s.Node
}

// Entry is one definition. Values of users and access keys are secret, and must not be logged or returned by the API.
type Entry struct {
	Key
	Value   jsontext.Value `json:"value,omitzero"` // nil if the entry was removed; must not be modified
	Source  Source         `json:"source,omitzero"`
	Version uint64         `json:"version,omitzero"` // grows with every change
	Time    time.Time      `json:"time,omitzero"`    // of the last change
}

// Removed reports whether e describes the removal of an entry.
func (e Entry) Removed() bool { return e.Value == nil }

// PublicValue returns the part of the value that may be logged and shown, as JSON, or "" if there is none.
func (e Entry) PublicValue() string {
	switch {
	case e.Removed(), e.Kind == KindUser, e.Kind == KindDisabled:
		return ""
	case e.Kind == KindAccessKey:
		return string(Encode(map[string]string{"user": KeyUser(e)}))
	}
	return string(e.Value)
}

// User is the value of a KindUser entry.
type User struct {
	Hash string `json:"hash"` // as in a password file
}

// Disabled is the value of a KindDisabled entry.
type Disabled struct{}

// AccessKey is the value of a KindAccessKey entry. The Store encrypts it for storage.
type AccessKey struct {
	Secret string `json:"secret"`        // empty if it cannot be decrypted; the key must then be refused
	User   string `json:"user,omitzero"` // empty if it equals the key's ID; see NewAccessKey and KeyUser
}

// NewAccessKey returns the value of the access key id. An empty user stands for the one with the key's name.
func NewAccessKey(id, user, secret string) AccessKey {
	if user == id {
		user = ""
	}
	return AccessKey{Secret: secret, User: user}
}

// KeyUser returns the user to whom an access key belongs, even if its secret cannot be decrypted.
func KeyUser(key Entry) string {
	if user := Decode[AccessKey](key).User; user != "" {
		return user
	}
	return key.Name
}

// Permission is the value of a KindPermission entry.
type Permission struct {
	Rules   []string `json:"rules,omitempty"`   // lines of an ACL file
	Members []string `json:"members,omitempty"` // of a group
}

// Role is the value of a KindRole entry.
type Role struct {
	Role string `json:"role"` // monitor, operator or admin
}

// Quota is the value of a KindQuota entry. A nil limit is inherited from the default, and zero means unlimited.
type Quota struct {
	Connections   *int64 `json:"connections,omitzero"`
	Queues        *int64 `json:"queues,omitzero"`
	Subscriptions *int64 `json:"subscriptions,omitzero"`
	RetainedSize  *int64 `json:"retained_size,omitzero"`
	PublishRate   *int64 `json:"publish_rate,omitzero"`
	Fanout        *int64 `json:"fanout,omitzero"`
}

// Policy is the value of a KindPolicy entry.
type Policy struct {
	Match    string         `json:"match"`
	ApplyTo  []string       `json:"apply_to,omitempty"`
	Order    int            `json:"order,omitzero"`    // lower comes first; the policies of a file have 0
	Settings jsontext.Value `json:"settings,omitzero"` // queue settings, as in the REST API
}

// Encode returns the JSON form of one of this package's value types. Equal values have equal forms.
func Encode(value any) jsontext.Value {
	return marshal(marshal(value)) // the second pass sorts the members, as storing the value in a record does
}

func marshal(value any) jsontext.Value {
	b, err := json.Marshal(value, json.Deterministic(true), jsontext.AllowInvalidUTF8(true),
		jsontext.ReorderRawObjects(true))
	if err != nil {
		panic(fmt.Sprintf("definitions: encode %T: %v", value, err))
	}
	return b
}

// Decode returns an entry's value. It returns the zero value, which grants nothing, if the entry was removed or has
// another type.
func Decode[T any](e Entry) T {
	var value, zero T
	if json.Unmarshal(e.Value, &value) != nil {
		return zero
	}
	return value
}

// Op is one change in a call of Store.Apply.
type Op struct {
	Key
	Value     jsontext.Value `json:"value,omitzero"`      // nil removes the entry
	Create    bool           `json:"create,omitzero"`     // fail with ErrExists if the entry exists
	MustExist bool           `json:"must_exist,omitzero"` // fail with ErrNotFound unless it exists
	IfVersion uint64         `json:"if_version,omitzero"` // if set, fail with ErrChanged unless it has this version

	// Only Store.PlanFiles sets these fields.
	file     string
	replaces *record // may be nil
}

// Put returns the Op that creates or replaces an entry.
func Put(kind Kind, name string, value any) Op { return Op{Key: Key{kind, name}, Value: Encode(value)} }

// Remove returns the Op that removes an entry if it exists.
func Remove(kind Kind, name string) Op { return Op{Key: Key{kind, name}} }

// OpError is the error of one Op.
type OpError struct {
	Index int // in the arguments of Store.Apply
	Err   error
}

// Error implements the error interface.
func (e *OpError) Error() string { return e.Err.Error() }

// Unwrap returns the reason for the refusal.
func (e *OpError) Unwrap() error { return e.Err }

// Result describes a successful write.
type Result struct {
	Changed       []Key    `json:"changed,omitempty"`        // omits entries that already had the value
	PendingShards []int    `json:"pending_shards,omitempty"` // shards whose primary has not applied the write yet
	PendingNodes  []string `json:"pending_nodes,omitempty"`  // nodes that have not applied it yet
}
