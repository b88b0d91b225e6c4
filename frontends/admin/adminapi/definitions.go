package adminapi

import (
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
)

var ListUsers = Operation[None, UserList]{
	Method: "GET", Path: "/api/v1/users",
	Role: RoleAdmin, Action: "definitions.list", Audit: AuditNever,
	ID: "listUsers", Tag: "definitions",
	Summary:     "List the users",
	Description: "Lists every name that has a password or an admin role, or is disabled.",
	Parameters:  []Parameter{pageLimit, pageAfter, listSearch, listReverse, listCount},
	Result:      "A page of users.",
}

var CreateUser = Operation[NewUser, Applied]{
	Method: "POST", Path: "/api/v1/users",
	Role: RoleAdmin, Action: "user.set",
	ID: "createUser", Tag: "definitions",
	Summary:    "Add a user",
	Parameters: []Parameter{dryRun, acceptDiscards, ifVersion},
	Result:     "The change is stored.",
	Errors:     []int{409},
}

var GetUser = Operation[None, User]{
	Method: "GET", Path: "/api/v1/users/{name}",
	Role: RoleAdmin, Action: "definitions.get", Audit: AuditNever,
	ID: "getUser", Tag: "definitions",
	Summary:    "Get a user",
	Parameters: []Parameter{subjectName},
	Result:     "The user.",
	Errors:     []int{404},
}

var UpdateUser = Operation[UserUpdate, Applied]{
	Method: "PATCH", Path: "/api/v1/users/{name}",
	Role: RoleAdmin, Action: "user.set",
	ID: "updateUser", Tag: "definitions",
	Summary:    "Change a user's password or role",
	Parameters: []Parameter{subjectName, dryRun, acceptDiscards, ifVersion},
	Result:     "The change is stored.",
	Errors:     []int{404, 409},
}

var DeleteUser = Operation[None, Applied]{
	Method: "DELETE", Path: "/api/v1/users/{name}",
	Role: RoleAdmin, Action: "user.delete",
	ID: "deleteUser", Tag: "definitions",
	Summary: "Remove a user's password, access keys, role, permissions and webhooks",
	Description: "Deny rules, quotas and queued messages remain, because other credentials can have the same name. " +
		"The name is also disabled if a file still grants it access, or if a subscription might otherwise keep working. " +
		"The webhooks that the user has subscribed through the admin API are not deleted, but paused.",
	Parameters: []Parameter{
		subjectName,
		dryRun,
		acceptDiscards,
		ifVersion,
		{
			Name:        "keep_webhooks",
			Description: "Keep the webhooks running that the user has subscribed through the admin API. They become yours.",
			Type:        "boolean",
			Schema:      "default: false",
		},
	},
	Result: "The change is stored.",
	Errors: []int{404, 409},
}

var DisableUser = Operation[None, Applied]{
	Method: "POST", Path: "/api/v1/users/{name}/disable",
	Role: RoleAdmin, Action: "user.disable",
	ID: "disableUser", Tag: "definitions",
	Summary: "Disable a name for every login method",
	Description: "Closes the user's connections. The name can come from a file, a JWT or a certificate. Admin " +
		"tokens cannot be disabled.",
	Parameters: []Parameter{
		userName,
		dryRun,
		acceptDiscards,
		ifVersion,
		{
			Name: "exact",
			Description: "Accept a name that starts with cert:, jwt: or user:, although messaging clients have no " +
				"such prefix, a name that an admin token or another user's access key also has, or one that no client can have.",
			Type:   "boolean",
			Schema: "default: false",
		},
	},
	Result: "The change is stored.",
	Errors: []int{409},
}

var EnableUser = Operation[None, Applied]{
	Method: "POST", Path: "/api/v1/users/{name}/enable",
	Role: RoleAdmin, Action: "user.enable",
	ID: "enableUser", Tag: "definitions",
	Summary:    "Enable a disabled name",
	Parameters: []Parameter{userName, dryRun, acceptDiscards, ifVersion},
	Result:     "The change is stored.",
	Errors:     []int{404, 409},
}

var AdoptForUser = Operation[None, None]{
	Method: "POST", Path: "/api/v1/users/{name}/adopt",
	Role: RoleAdmin, Action: "user.adopt",
	ID: "adoptForUser", Tag: "definitions",
	Summary: "Give a user what former users with the same name have set up",
	Description: "Their subscriptions, webhooks, bindings, rules, schedules and delayed topic messages stay stopped when " +
		"a removed name returns with another secret. This restarts them with the permissions of the present user.",
	Parameters: []Parameter{userName},
	Result:     "They belong to the user.",
	Errors:     []int{404},
}

var ListAccessKeys = Operation[None, AccessKeyList]{
	Method: "GET", Path: "/api/v1/access-keys",
	Role: RoleAdmin, Action: "definitions.list", Audit: AuditNever,
	ID: "listAccessKeys", Tag: "definitions",
	Summary:    "List the access keys",
	Parameters: []Parameter{pageLimit, pageAfter, listSearch, listReverse, listCount},
	Result:     "A page of access keys.",
}

var CreateAccessKey = Operation[NewAccessKey, Applied]{
	Method: "POST", Path: "/api/v1/access-keys",
	Role: RoleAdmin, Action: "access_key.set",
	ID: "createAccessKey", Tag: "definitions",
	Summary:    "Add an access key, or change its secret",
	Parameters: []Parameter{dryRun, acceptDiscards, ifVersion},
	Result:     "The change is stored.",
	Errors:     []int{409},
}

var DeleteAccessKey = Operation[None, Applied]{
	Method: "DELETE", Path: "/api/v1/access-keys/{name}",
	Role: RoleAdmin, Action: "access_key.delete",
	ID: "deleteAccessKey", Tag: "definitions",
	Summary: "Remove an access key",
	Parameters: []Parameter{
		{Name: "name", Description: "ID of the key.", Example: "orders-api"},
		dryRun,
		acceptDiscards,
		ifVersion,
	},
	Result: "The change is stored.",
	Errors: []int{404, 409},
}

var ListPermissions = Operation[None, PermissionList]{
	Method: "GET", Path: "/api/v1/permissions",
	Role: RoleAdmin, Action: "definitions.list", Audit: AuditNever,
	ID: "listPermissions", Tag: "definitions",
	Summary:    "List the permissions",
	Parameters: []Parameter{pageLimit, pageAfter, listSearch, listReverse, listCount},
	Result:     "A page of permissions.",
}

var TestPermission = Operation[AccessTest, AccessDecision]{
	Method: "POST", Path: "/api/v1/permissions/test",
	Role: RoleAdmin, Action: "permission.test",
	ID: "testPermission", Tag: "definitions",
	Summary: "Test the permissions in effect",
	Result:  "The decision.",
}

var GetPermission = Operation[None, Permission]{
	Method: "GET", Path: "/api/v1/permissions/{name}",
	Role: RoleAdmin, Action: "definitions.get", Audit: AuditNever,
	ID: "getPermission", Tag: "definitions",
	Summary:    "Get a permission",
	Parameters: []Parameter{permissionName},
	Result:     "The permission.",
	Errors:     []int{404},
}

var PutPermission = Operation[Permission, Applied]{
	Method: "PUT", Path: "/api/v1/permissions/{name}",
	Role: RoleAdmin, Action: "permission.set",
	ID: "putPermission", Tag: "definitions",
	Summary:    "Replace the rules of a user or group",
	Parameters: []Parameter{permissionName, dryRun, acceptDiscards, ifVersion},
	Result:     "The change is stored.",
	Errors:     []int{409},
}

var DeletePermission = Operation[None, Applied]{
	Method: "DELETE", Path: "/api/v1/permissions/{name}",
	Role: RoleAdmin, Action: "permission.delete",
	ID: "deletePermission", Tag: "definitions",
	Summary:    "Remove the rules of a user or group",
	Parameters: []Parameter{permissionName, dryRun, acceptDiscards, ifVersion},
	Result:     "The change is stored.",
	Errors:     []int{404, 409},
}

var ListQuotas = Operation[None, QuotaList]{
	Method: "GET", Path: "/api/v1/quotas",
	Role: RoleMonitor, Action: "definitions.list",
	ID: "listQuotas", Tag: "definitions",
	Summary:    "List the quotas",
	Parameters: []Parameter{pageLimit, pageAfter, listSearch, listReverse, listCount},
	Result:     "A page of quotas.",
}

var GetQuota = Operation[None, Quota]{
	Method: "GET", Path: "/api/v1/quotas/{name}",
	Role: RoleMonitor, Action: "definitions.get",
	ID: "getQuota", Tag: "definitions",
	Summary:    "Get a quota",
	Parameters: []Parameter{quotaName},
	Result:     "The quota.",
	Errors:     []int{404},
}

var PutQuota = Operation[Quota, Applied]{
	Method: "PUT", Path: "/api/v1/quotas/{name}",
	Role: RoleAdmin, Action: "quota.set",
	ID: "putQuota", Tag: "definitions",
	Summary:    "Replace a user's limits",
	Parameters: []Parameter{quotaName, dryRun, acceptDiscards, ifVersion},
	Result:     "The change is stored.",
	Errors:     []int{409},
}

var DeleteQuota = Operation[None, Applied]{
	Method: "DELETE", Path: "/api/v1/quotas/{name}",
	Role: RoleAdmin, Action: "quota.delete",
	ID: "deleteQuota", Tag: "definitions",
	Summary:    "Remove a user's limits",
	Parameters: []Parameter{quotaName, dryRun, acceptDiscards, ifVersion},
	Result:     "The change is stored.",
	Errors:     []int{404, 409},
}

var ListPolicies = Operation[None, PolicyList]{
	Method: "GET", Path: "/api/v1/policies",
	Role: RoleMonitor, Action: "definitions.list",
	ID: "listPolicies", Tag: "definitions",
	Summary:     "List the policies",
	Description: "By default, the list is in order of precedence.",
	Parameters: []Parameter{
		pageLimit, pageAfter, listSearch, listReverse, listCount,
		{
			Name:        "sort",
			Description: "The order.",
			Schema:      "enum: [precedence, name], default: precedence",
		},
	},
	Result: "A page of policies.",
}

var GetPolicy = Operation[None, Policy]{
	Method: "GET", Path: "/api/v1/policies/{name}",
	Role: RoleMonitor, Action: "definitions.get",
	ID: "getPolicy", Tag: "definitions",
	Summary:    "Get a policy",
	Parameters: []Parameter{policyName},
	Result:     "The policy.",
	Errors:     []int{404},
}

var PutPolicy = Operation[Policy, Applied]{
	Method: "PUT", Path: "/api/v1/policies/{name}",
	Role: RoleAdmin, Action: "policy.set",
	ID: "putPolicy", Tag: "definitions",
	Summary:    "Add or replace a policy",
	Parameters: []Parameter{policyName, dryRun, acceptDiscards, ifVersion},
	Result:     "The change is stored.",
	Errors:     []int{409},
}

var DeletePolicy = Operation[None, Applied]{
	Method: "DELETE", Path: "/api/v1/policies/{name}",
	Role: RoleAdmin, Action: "policy.delete",
	ID: "deletePolicy", Tag: "definitions",
	Summary:    "Remove a policy",
	Parameters: []Parameter{policyName, dryRun, acceptDiscards, ifVersion},
	Result:     "The change is stored.",
	Errors:     []int{404, 409},
}

// MaxDefinitionsBytes limits the file of ImportDefinitions.
const MaxDefinitionsBytes = 32 << 20

var ExportDefinitions = Operation[None, DefinitionsFile]{
	Method: "GET", Path: "/api/v1/definitions",
	Role: RoleAdmin, Action: "definitions.export",
	ID: "exportDefinitions", Tag: "definitions",
	Summary: "Export everything but secrets and queued messages",
	Result:  "The definitions.",
}

var ImportDefinitions = Operation[DefinitionsFile, Imported]{
	Method: "POST", Path: "/api/v1/definitions",
	Role: RoleAdmin, Action: "definitions.import",
	ID: "importDefinitions", Tag: "definitions",
	Summary: "Import definitions",
	Description: "Creates and updates what the file lists, removes nothing and enables no user. An invalid file " +
		"changes nothing, and the error gives its line. The file can have up to 32 MiB.",
	Parameters: []Parameter{dryRun, acceptDiscards},
	Result:     "What the import changed.",
	Errors:     []int{409, 429},
}

var ApplyDefinitions = Operation[ApplyRequest, ApplyResult]{
	Method: "POST", Path: "/api/v1/definitions/apply",
	Role: RoleAdmin, Action: "definitions.apply",
	ID: "applyDefinitions", Tag: "definitions",
	Summary: "Replace a cluster's definitions that came from files",
	Description: "The request of \"broker definitions apply\", of up to 64 MiB. Entries that came from files and are " +
		"not in the request are removed, except that a request without the kind permission keeps all " +
		"permissions. A standalone broker refuses it.",
	Parameters: []Parameter{dryRun, acceptDiscards},
	Result:     "What changed, and what conflicts.",
	Errors:     []int{409},
}

var EstimateDiscards = Operation[EstimateRequest, DiscardEstimate]{
	Method: "POST", Path: "/api/v1/definitions/estimate",
	Role: RoleAdmin, Action: "definitions.estimate",
	ID: "estimateDiscards", Tag: "definitions",
	Summary: "Estimate what other policies and queue settings would discard",
	Result:  "The estimate for all shards.",
}

// Source says where a definition comes from. Without a file, it is the API. Requests cannot set it.
type Source struct {
	File    string `json:"file,omitzero"`
	Node    string `json:"node,omitzero"`           // the node whose file seeded the cluster
	User    string `json:"user,omitzero"`           // who made the request
	Version uint64 `json:"version,omitzero,string"` // for if_version; a user has its own version
}

// Outcome is the part of the response that all changes of definitions have.
type Outcome struct {
	// Shards that have not applied the change yet. They do so once they are reachable.
	PendingShards []int            `json:"pending_shards"`
	PendingNodes  []string         `json:"pending_nodes"` // nodes that have not applied it yet
	Warnings      []string         `json:"warnings"`
	Discards      *DiscardEstimate `json:"discards,omitzero"` // nil unless the change discards messages
	Effects       []string         `json:"effects,omitempty"` // what the change stops, turns on or locks out
	// The administrator that was added because the broker's first credential has closed the admin API. No later response
	// contains the password.
	AdminLogin *AdminLogin `json:"admin_login,omitzero"`
}

// MissesShards reports whether the change is stored, but not in effect on every shard. The response then has status 202.
func (o Outcome) MissesShards() bool { return len(o.PendingShards) > 0 }

// AdminLogin is the name and password of a user with the admin role.
type AdminLogin struct {
	User     string `json:"user"`
	Password string `json:"password"`
}

// Applied is the result of a change of definitions.
type Applied struct {
	Outcome
	// The generated password. No later response contains it.
	Password string `json:"password,omitzero"`
	// The generated secret. No later response contains it.
	Secret string `json:"secret,omitzero"`
}

// User is a name that has a password or a role, or is disabled.
type User struct {
	Name        string `json:"name"`
	HasPassword bool   `json:"has_password" schema:"required: false"`
	Role        string `json:"role,omitzero" schema:"enum: [monitor, operator, admin, none]"`
	Disabled    bool   `json:"disabled" schema:"required: false"`
	// For a name such as jwt:ann, the disabled user that blocks it.
	DisabledAs string  `json:"disabled_as,omitzero" schema:"readOnly: true"`
	Source     *Source `json:"source,omitzero"` // of the password; without one, of the role or the disabled flag
	RoleSource *Source `json:"role_source,omitzero"`
	Version    uint64  `json:"version,omitzero" schema:"readOnly: true"` // for if_version
}

// UserList is a page of users.
type UserList struct {
	Users []User     `json:"users"`
	Next  string     `json:"next,omitzero"` // the cursor of the next page, if there is one
	Count *ListCount `json:"count,omitzero"`
}

// NewUser is a user to add.
type NewUser struct {
	Name     string   `json:"name" schema:"example: lamp-7"`
	Password string   `json:"password,omitzero"` // generated if omitted
	Role     string   `json:"role,omitzero" schema:"enum: [monitor, operator, admin, none]"`
	Rules    []string `json:"rules,omitempty"` // lines of an ACL file
}

// UserUpdate holds changes to a user. Omitted fields keep their values.
//
// The role "none" removes the role.
type UserUpdate struct {
	Password         string `json:"password,omitzero"`
	GeneratePassword bool   `json:"generate_password,omitzero"`
	Role             string `json:"role,omitzero" schema:"enum: [monitor, operator, admin, none]"`
}

// AccessKey is an access key for SQS and SNS.
type AccessKey struct {
	ID       string  `json:"id"`
	User     string  `json:"user"`
	Disabled bool    `json:"disabled"` // the user is disabled
	Source   *Source `json:"source,omitzero"`
	// The key does not work, because the broker cannot decrypt its secret.
	Unreadable bool `json:"unreadable,omitzero"`
}

// AccessKeyList is a page of access keys.
type AccessKeyList struct {
	AccessKeys []AccessKey `json:"access_keys"`
	Next       string      `json:"next,omitzero"` // the cursor of the next page, if there is one
	Count      *ListCount  `json:"count,omitzero"`
}

// NewAccessKey is an access key to add.
type NewAccessKey struct {
	ID string `json:"id" schema:"example: orders-api"`
	// The user to whom the key belongs. Defaults to that of the replaced key, or else to the ID.
	User    string `json:"user,omitzero"`
	Secret  string `json:"secret,omitzero"`  // generated if omitted
	Replace bool   `json:"replace,omitzero"` // change the secret if the key exists
	// Lines of an ACL file, which are added to the rules of the key's user.
	Rules []string `json:"rules,omitempty"`
}

// Permission is one section of the ACL.
type Permission struct {
	Name string `json:"name,omitzero"` // one of user:NAME, user:*, group:NAME, anonymous or pattern
	// Lines of an ACL file.
	Rules   []string `json:"rules" schema:"required: false"`
	Members []string `json:"members,omitempty"` // the users in a group
	Source  *Source  `json:"source,omitzero"`
}

// PermissionList is a page of permissions.
type PermissionList struct {
	Permissions []Permission `json:"permissions"`
	Next        string       `json:"next,omitzero"` // the cursor of the next page, if there is one
	Count       *ListCount   `json:"count,omitzero"`
}

// AccessTest is an operation of a client.
type AccessTest struct {
	User       string   `json:"user,omitzero"` // omit it for an anonymous client
	ClientID   string   `json:"client_id,omitzero"`
	Groups     []string `json:"groups,omitempty"` // groups that an authenticator assigns
	Permission string   `json:"permission" schema:"enum: [read, write, manage, bridge]"`
	Resource   string   `json:"resource,omitzero" schema:"enum: [topic, queue]"`
	Name       string   `json:"name,omitzero"` // the queue, topic or topic filter
}

// AccessDecision says whether an operation is allowed.
type AccessDecision struct {
	Allowed  bool         `json:"allowed"`
	Filtered bool         `json:"filtered,omitzero"` // only some of the topics are delivered
	Reason   string       `json:"reason,omitzero"`   // present if no rule decides, or if clients mean another name
	Deciding []Permission `json:"deciding"`          // each has one deciding rule
	// Why clients may be treated differently, such as a name in the spelling of another protocol.
	Warnings []string `json:"warnings,omitempty"`
}

// Quota is a user's limits. An omitted limit is inherited, and 0 or "unlimited" turns it off.
type Quota struct {
	Name          string `json:"name,omitzero"`
	Connections   *Limit `json:"connections,omitzero" schema:"nullable: true"`
	Queues        *Limit `json:"queues,omitzero" schema:"nullable: true"`
	Subscriptions *Limit `json:"subscriptions,omitzero" schema:"nullable: true"`
	// Bytes, or a size such as 256MiB.
	RetainedSize *ByteSize `json:"retained_size,omitzero" schema:"nullable: true"`
	PublishRate  *Limit    `json:"publish_rate,omitzero" schema:"nullable: true"`
	Fanout       *Limit    `json:"fanout,omitzero" schema:"nullable: true"`
	Source       *Source   `json:"source,omitzero"`
}

// unlimitedJSON is another spelling of a limit of 0.
const unlimitedJSON = `"unlimited"`

// Limit is the maximum of a count.
type Limit int64

// UnmarshalJSON accepts a number or "unlimited".
func (l *Limit) UnmarshalJSON(b []byte) error {
	if string(b) == unlimitedJSON {
		*l = 0
		return nil
	}
	n, err := strconv.ParseInt(string(b), 10, 64)
	if err != nil {
		return errors.New("expected a whole number or " + unlimitedJSON)
	}
	*l = Limit(n)
	return nil
}

// ByteSize is a number of bytes, which JSON holds as a string such as "256MiB".
type ByteSize int64

// MarshalJSON encodes the size with a unit.
func (s ByteSize) MarshalJSON() ([]byte, error) {
	return strconv.AppendQuote(nil, configs.SizeText(int64(s))), nil
}

// UnmarshalJSON also accepts a number or "unlimited".
func (s *ByteSize) UnmarshalJSON(b []byte) error {
	if string(b) == unlimitedJSON {
		*s = 0
		return nil
	}
	n, err := configs.ParseSize(strings.Trim(string(b), `"`))
	*s = ByteSize(n)
	return err
}

// QuotaList is a page of quotas.
type QuotaList struct {
	Quotas []Quota    `json:"quotas"`
	Next   string     `json:"next,omitzero"` // the cursor of the next page, if there is one
	Count  *ListCount `json:"count,omitzero"`
}

// Policy is a destination policy. The settings object has only the settings that the policy sets.
type Policy struct {
	Name  string `json:"name,omitzero"`
	Match string `json:"match"` // pattern for destination names
	// Kinds of destinations. Empty if the policy applies to every kind.
	ApplyTo []string `json:"apply_to" schema:"required: false"`
	// A lower number takes precedence.
	Order    int      `json:"order" schema:"required: false"`
	Settings Settings `json:"settings"` // only the settings that the policy sets
	Source   *Source  `json:"source,omitzero"`
}

// PolicyList is a page of policies.
type PolicyList struct {
	Policies []Policy   `json:"policies"`
	Next     string     `json:"next,omitzero"` // the cursor of the next page, if there is one
	Count    *ListCount `json:"count,omitzero"`
}

// DefinitionsFile holds everything but secrets and queued messages.
type DefinitionsFile struct {
	Version  int                 `json:"version" schema:"enum: [1]"`
	Queues   []QueueDefinition   `json:"queues" schema:"required: false"`
	Bindings []BindingDefinition `json:"bindings" schema:"required: false"`
	Users    []User              `json:"users" schema:"required: false"`
	// Their IDs.
	AccessKeys []string `json:"access_keys" schema:"required: false"`
	// The users of the access keys, by ID. The default is the ID.
	KeyUsers    map[string]string `json:"key_users,omitempty"`
	Permissions []Permission      `json:"permissions" schema:"required: false"`
	Quotas      []Quota           `json:"quotas" schema:"required: false"`
	Policies    []Policy          `json:"policies" schema:"required: false"`
	// The named schedules, with their messages.
	Schedules []ScheduleDefinition `json:"schedules,omitempty"`
	// The objects of each plugin, such as the topics of sns.
	Plugins map[string][]jsontext.Value `json:"plugins,omitempty"`
}

// QueueDefinition is a queue. The fields other than name, settings and rule_users apply only if the import creates the
// queue.
type QueueDefinition struct {
	Name      string     `json:"name"`
	Settings  Settings   `json:"settings,omitempty"` // the queue's own
	RuleUsers []RuleUser `json:"rule_users,omitempty"`
	// The user toward whose quotas and shares the queue counts.
	Creator string `json:"creator,omitzero"`
	// Defaults holds the defaults of the protocol that created the queue, such as the retention of SQS.
	Defaults Settings `json:"defaults,omitempty"`
	// The pattern of the policy that chose fifo or priority.
	KindPolicy     string `json:"kind_policy,omitzero"`
	AutoCreated    bool   `json:"auto_created,omitzero"`
	ForDeadLetters bool   `json:"for_dead_letters,omitzero"`
	// The setting idle_expiry applies even if the queue has messages.
	DiscardIdle bool `json:"discard_idle,omitzero"`
	Paused      bool `json:"paused,omitzero"` // delivery is paused
}

// RuleUser holds the user whose permissions limit forwarding or dead-lettering to a queue, or to the topics of a
// filter.
//
// The rule works only while that user has the permissions for it.
type RuleUser struct {
	Queue  string      `json:"queue,omitzero"`
	Filter string      `json:"filter,omitzero"`
	User   access.User `json:"user"`
}

// BindingDefinition is a binding of a queue to topics.
type BindingDefinition struct {
	BindRequest
	// The protocol of the client that created the binding, if a client did.
	Origin string `json:"origin,omitzero"`
	// The clients whose permissions limit the binding.
	//
	// Without any, the binding is the operator's.
	Users []access.User `json:"users,omitempty"`
}

// EstimateRequest holds settings whose effect is estimated.
type EstimateRequest struct {
	Policies []Policy          `json:"policies"`         // all policies, in order of precedence
	Queues   []QueueDefinition `json:"queues,omitempty"` // changed settings of existing queues
}

// Imported is the result of an import.
type Imported struct {
	Outcome
	Changes []string       `json:"changes"`
	Details []ChangeDetail `json:"details,omitempty"` // one for each of the changes
	// The users that get a generated password. A dry run lists them too.
	NewUsers      []string `json:"new_users,omitempty"`
	NewAccessKeys []string `json:"new_access_keys,omitempty"` // the access keys that get a generated secret
	// The generated passwords of new users. No later response contains them.
	Passwords map[string]string `json:"passwords,omitempty"`
	Secrets   map[string]string `json:"secrets,omitempty"` // the generated secrets of new access keys
}

// ChangeDetail is a change of a definition with its old and new values. It has no secrets.
type ChangeDetail struct {
	Change string        `json:"change"` // the text in changes
	Values []ValueChange `json:"values,omitempty"`
	// The change adds a user, an access key, an allow rule or a group member, raises a role, or lifts a deny rule.
	WidensAccess bool `json:"widens_access,omitzero"`
}

// ValueChange is one value of a definition, formatted for display.
type ValueChange struct {
	Name string `json:"name"`
	Old  string `json:"old,omitzero"` // absent if the value is added
	New  string `json:"new,omitzero"` // absent if the value is removed
}

// ApplyRequest holds all definitions of a configuration.
//
// It contains password hashes and secrets.
type ApplyRequest struct {
	Files []AppliedFile `json:"files"`
	Force bool          `json:"force,omitzero"` // also replace the entries that the API has changed or removed
}

// AppliedFile holds the definitions of one kind in one file.
type AppliedFile struct {
	Kind    string                    `json:"kind" schema:"enum: [user, access_key, permission, role, quota, policy, policy_order]"`
	Path    string                    `json:"path"`    // may be empty if there are no entries
	Entries map[string]jsontext.Value `json:"entries"` // the values in their stored form, by name
}

// ApplyResult is the result of applying files.
type ApplyResult struct {
	Outcome
	Changes []string       `json:"changes"`
	Details []ChangeDetail `json:"details,omitempty"` // one for each of the changes
	// The entries that the API has changed or removed. They stay as they are unless the request is forced.
	Conflicts []string `json:"conflicts"`
}

// Decide runs the test against a parsed ACL file. The rule function describes the rule on a line of that file.
func (t AccessTest) Decide(policy *access.Policy, rule func(line int) Permission) (AccessDecision, error) {
	rights := policy.Of(t.User, t.ClientID, t.Groups...)
	d, err := t.explain(rights)
	out := AccessDecision{Allowed: d.Allowed, Filtered: d.Filtered}
	for _, line := range d.Lines {
		out.Deciding = append(out.Deciding, rule(line))
	}
	if !d.Allowed && len(d.Lines) == 0 {
		out.Reason = "no rule allows it"
	}
	name := match.Name{Text: t.Name, Topic: t.Resource == "topic"}
	intended, clients := name.Intended()
	if clients == "" {
		return out, err
	}
	if err != nil {
		return out, fmt.Errorf("%w; %s", err, name.Hint())
	}
	out.Warnings = []string{name.Hint()}
	if other, err := t.on(intended).explain(rights); err == nil && other.Allowed != d.Allowed {
		verdict := map[bool]string{true: "allowed", false: "denied"}[other.Allowed]
		out.Reason = fmt.Sprintf("only for this literal name; %s clients that use it get the %s, which is %s",
			clients, intended, verdict)
	}
	return out, nil
}

// on returns the same test for another queue or topic.
func (t AccessTest) on(name match.Name) AccessTest {
	t.Name = name.Text
	t.Resource = "queue"
	if name.Topic {
		t.Resource = "topic"
	}
	return t
}

// RuleHints returns hints for the lines of an ACL that miss the tested name only because of their spelling.
func (t AccessTest) RuleHints(lines []string) (hints []string) {
	for _, line := range lines {
		name := access.RuleName(line)
		intended, clients := name.Intended()
		matches := match.Glob
		if intended.Topic {
			matches = match.Overlap
		}
		if clients != "" && name.Text != t.Name && t.on(intended).Resource == t.Resource && matches(intended.Text, t.Name) {
			hints = append(hints, fmt.Sprintf("rule %q: %s", strings.TrimSpace(line), name.Hint()))
		}
	}
	return hints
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
