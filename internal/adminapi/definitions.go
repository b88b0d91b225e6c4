package adminapi

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/go-json-experiment/json/jsontext"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
)

// Source says where a definition comes from: a file if File is set, and otherwise the API.
type Source struct {
	File string `json:"file,omitzero"`
	Node string `json:"node,omitzero"` // its file seeded the cluster
	User string `json:"user,omitzero"` // made the request; empty without authentication
	// Version changes with every edit of a permission, quota or policy; see the parameter if_version.
	Version uint64 `json:"version,omitzero,string"`
}

// Outcome is the part of the response that all changes of definitions have.
type Outcome struct {
	PendingShards []int            `json:"pending_shards"` // have not applied the change yet
	PendingNodes  []string         `json:"pending_nodes"`
	Warnings      []string         `json:"warnings"`
	Discards      *DiscardEstimate `json:"discards,omitzero"` // nil unless the change discards messages
	// Effects says what the change stops, turns on or locks out. Like Discards, it needs confirmation.
	Effects []string `json:"effects,omitempty"`
}

// Applied is the response to a change of one definition.
type Applied struct {
	Outcome
	// Password and Secret are set if the broker generated them. No later response contains them.
	Password string `json:"password,omitzero"`
	Secret   string `json:"secret,omitzero"`
}

// User describes a name that has a password or an admin role, or is disabled.
type User struct {
	Name        string  `json:"name"`
	HasPassword bool    `json:"has_password"`
	Role        string  `json:"role,omitzero"`
	Disabled    bool    `json:"disabled"`
	DisabledAs  string  `json:"disabled_as,omitzero"` // for a name such as jwt:ann, the disabled user that blocks it
	Source      *Source `json:"source,omitzero"`      // of the password; without one, of the role or the disabled flag
	RoleSource  *Source `json:"role_source,omitzero"`
}

// UserList is a page of users.
type UserList struct {
	Users []User `json:"users"`
	Next  string `json:"next,omitzero"`
}

// NewUser is the body of POST /api/v1/users.
type NewUser struct {
	Name     string   `json:"name"`
	Password string   `json:"password,omitzero"` // generated if empty
	Role     string   `json:"role,omitzero"`
	Rules    []string `json:"rules,omitempty"` // lines of an ACL file
}

// UserUpdate is the body of PATCH /api/v1/users/NAME. Empty fields change nothing.
type UserUpdate struct {
	Password         string `json:"password,omitzero"`
	GeneratePassword bool   `json:"generate_password,omitzero"`
	Role             string `json:"role,omitzero"` // "none" removes the role
}

// AccessKey describes an access key for SQS and SNS.
type AccessKey struct {
	ID       string  `json:"id"`
	User     string  `json:"user"`
	Disabled bool    `json:"disabled"` // the user is disabled
	Source   *Source `json:"source,omitzero"`
}

// AccessKeyList is a page of access keys.
type AccessKeyList struct {
	AccessKeys []AccessKey `json:"access_keys"`
	Next       string      `json:"next,omitzero"`
}

// NewAccessKey is the body of POST /api/v1/access-keys.
type NewAccessKey struct {
	ID      string `json:"id"`
	User    string `json:"user,omitzero"`    // if empty, that of the replaced key, or else the ID
	Secret  string `json:"secret,omitzero"`  // generated if empty
	Replace bool   `json:"replace,omitzero"` // change the secret if the key exists
}

// Permission is one section of the ACL.
type Permission struct {
	Name    string   `json:"name,omitzero"`     // user:NAME, user:*, group:NAME, anonymous or pattern
	Rules   []string `json:"rules"`             // lines of an ACL file
	Members []string `json:"members,omitempty"` // of a group
	Source  *Source  `json:"source,omitzero"`
}

// PermissionList is a page of permissions.
type PermissionList struct {
	Permissions []Permission `json:"permissions"`
	Next        string       `json:"next,omitzero"`
}

// AccessTest asks whether a client may perform an operation.
type AccessTest struct {
	User       string   `json:"user,omitzero"`
	ClientID   string   `json:"client_id,omitzero"`
	Groups     []string `json:"groups,omitempty"`
	Permission string   `json:"permission"`        // read, write, manage or bridge
	Resource   string   `json:"resource,omitzero"` // topic or queue
	Name       string   `json:"name,omitzero"`
}

// AccessDecision is the response to an AccessTest.
type AccessDecision struct {
	Allowed  bool         `json:"allowed"`
	Filtered bool         `json:"filtered,omitzero"` // only some of the topics are delivered
	Reason   string       `json:"reason,omitzero"`   // set if no rule decides
	Deciding []Permission `json:"deciding"`          // each with one deciding rule
}

// Quota holds the limits of one user or, with the name "*", the defaults. A nil limit is inherited, and 0 is unlimited.
type Quota struct {
	Name          string    `json:"name,omitzero"`
	Connections   *int64    `json:"connections,omitzero"`
	Queues        *int64    `json:"queues,omitzero"`
	Subscriptions *int64    `json:"subscriptions,omitzero"`
	RetainedSize  *ByteSize `json:"retained_size,omitzero"`
	PublishRate   *int64    `json:"publish_rate,omitzero"`
	Fanout        *int64    `json:"fanout,omitzero"`
	Source        *Source   `json:"source,omitzero"`
}

// ByteSize is a number of bytes, which JSON holds as a string such as "256MiB".
type ByteSize int64

// MarshalJSON encodes the size with a unit.
func (s ByteSize) MarshalJSON() ([]byte, error) {
	return strconv.AppendQuote(nil, configs.SizeText(int64(s))), nil
}

// UnmarshalJSON also accepts a number.
func (s *ByteSize) UnmarshalJSON(b []byte) error {
	n, err := configs.ParseSize(strings.Trim(string(b), `"`))
	*s = ByteSize(n)
	return err
}

// QuotaList is a page of quotas.
type QuotaList struct {
	Quotas []Quota `json:"quotas"`
	Next   string  `json:"next,omitzero"`
}

// Policy is a destination policy.
type Policy struct {
	Name     string   `json:"name,omitzero"`
	Match    string   `json:"match"`
	ApplyTo  []string `json:"apply_to"` // empty if the policy applies to every kind of destination
	Order    int      `json:"order"`    // a lower number takes precedence
	Settings Settings `json:"settings"` // only the settings that the policy sets
	Source   *Source  `json:"source,omitzero"`
}

// PolicyList is a page of policies, in order of precedence.
type PolicyList struct {
	Policies []Policy `json:"policies"`
	Next     string   `json:"next,omitzero"`
}

// DefinitionsFile is what an export produces and an import reads. It has neither secrets nor sources.
type DefinitionsFile struct {
	Version     int                         `json:"version"`
	Queues      []QueueDefinition           `json:"queues"`
	Bindings    []BindingDefinition         `json:"bindings"`
	Users       []User                      `json:"users"`
	AccessKeys  []string                    `json:"access_keys"`         // their IDs
	KeyUsers    map[string]string           `json:"key_users,omitempty"` // by key ID; the default is the ID
	Permissions []Permission                `json:"permissions"`
	Quotas      []Quota                     `json:"quotas"`
	Policies    []Policy                    `json:"policies"`
	Plugins     map[string][]jsontext.Value `json:"plugins,omitempty"` // by plugin name; see plugins.Exporter
}

// QueueDefinition describes a queue in a DefinitionsFile. The fields after RuleUsers apply only to a new queue.
type QueueDefinition struct {
	Name      string     `json:"name"`
	Settings  Settings   `json:"settings,omitempty"` // the queue's own
	RuleUsers []RuleUser `json:"rule_users,omitempty"`
	Creator   string     `json:"creator,omitzero"` // the user toward whose quotas and shares the queue counts
	// Defaults holds the defaults of the protocol that created the queue, such as the retention of SQS.
	Defaults Settings `json:"defaults,omitempty"`
	// KindPolicy is the pattern of the policy that chose the setting fifo or priority.
	KindPolicy     string `json:"kind_policy,omitzero"`
	AutoCreated    bool   `json:"auto_created,omitzero"`
	ForDeadLetters bool   `json:"for_dead_letters,omitzero"`
	DiscardIdle    bool   `json:"discard_idle,omitzero"` // idle_expiry applies even if the queue has messages
}

// RuleUser names the user who made a queue pass messages or dead letters to another queue, or to the topics of a filter. The
// rule works only while that user has the permissions for it.
type RuleUser struct {
	Queue  string      `json:"queue,omitzero"`
	Filter string      `json:"filter,omitzero"`
	User   access.User `json:"user"`
}

// BindingDefinition describes a binding in a DefinitionsFile.
type BindingDefinition struct {
	BindRequest
	Origin string `json:"origin,omitzero"` // the protocol of the client that created it, if a client did
	// Users lists the clients whose permissions limit the binding. Without any, the binding is the operator's.
	Users []access.User `json:"users,omitempty"`
}

// EstimateRequest is the body of POST /api/v1/definitions/estimate.
type EstimateRequest struct {
	Policies []Policy          `json:"policies"`         // all of them, in order of precedence
	Queues   []QueueDefinition `json:"queues,omitempty"` // changed settings of existing queues
}

// Imported is the response of POST /api/v1/definitions.
type Imported struct {
	Outcome
	Changes []string `json:"changes"`
	// NewUsers and NewAccessKeys name those that get a generated credential. A dry run has them too.
	NewUsers      []string `json:"new_users,omitempty"`
	NewAccessKeys []string `json:"new_access_keys,omitempty"`
	// Passwords and Secrets hold the generated credentials of new users and access keys, by name.
	Passwords map[string]string `json:"passwords,omitempty"`
	Secrets   map[string]string `json:"secrets,omitempty"`
}

// ApplyRequest is the body of POST /api/v1/definitions/apply. It contains password hashes and secrets.
type ApplyRequest struct {
	Files []AppliedFile `json:"files"`
	Force bool          `json:"force,omitzero"` // also replace the entries that the API has changed or removed
}

// AppliedFile holds the definitions of one kind in one file.
type AppliedFile struct {
	Kind    string                    `json:"kind"`
	Path    string                    `json:"path"`    // may be empty if there are no entries
	Entries map[string]jsontext.Value `json:"entries"` // the values in their stored form, by name
}

// ApplyResult is the response of POST /api/v1/definitions/apply.
type ApplyResult struct {
	Outcome
	Changes []string `json:"changes"`
	// Conflicts names the entries that differ from the files because the API has changed or removed them. They stay as
	// they are unless the request is forced.
	Conflicts []string `json:"conflicts"`
}

// Decide runs the test against a parsed ACL file. The rule function describes the rule on a line of that file.
func (t AccessTest) Decide(policy *access.Policy, rule func(line int) Permission) (AccessDecision, error) {
	d, err := t.explain(policy.Of(t.User, t.ClientID, t.Groups...))
	out := AccessDecision{Allowed: d.Allowed, Filtered: d.Filtered}
	for _, line := range d.Lines {
		out.Deciding = append(out.Deciding, rule(line))
	}
	if !d.Allowed && len(d.Lines) == 0 {
		out.Reason = "no rule allows it"
	}
	return out, err
}

func (t AccessTest) explain(rights *access.Rights) (d access.Decision, err error) {
	verb := map[string]access.Verb{"read": access.Read, "write": access.Write, "manage": access.Manage}[t.Permission]
	switch {
	case t.Permission == "bridge" && t.Resource+t.Name == "":
		return rights.ExplainBridge(), nil
	case verb == 0:
		return d, fmt.Errorf("invalid permission %q: use read, write or manage", t.Permission)
	case t.Resource == "queue":
		return rights.ExplainQueue(verb, t.Name), nil
	case t.Resource != "topic":
		return d, fmt.Errorf("invalid resource type %q: use topic or queue", t.Resource)
	case match.CheckFilter(t.Name) != nil, verb != access.Read && match.CheckTopic(t.Name) != nil:
		return d, fmt.Errorf("invalid topic %q: wildcards must be whole levels, and are allowed only with read", t.Name)
	}
	if verb == access.Read {
		err = match.CheckFilterSyntax(t.Name)
	}
	return rights.ExplainTopic(verb, t.Name), err
}
