package adminapi

import (
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/definitions"
)

var GetNode = Operation[None, Node]{
	Method: "GET", Path: "/api/v1/node",
	Role: RoleMonitor, Action: "node.get",
	ID: "getNode", Tag: "node",
	Summary: "Get the version and listener addresses",
	Result:  "The node.",
}

var GetOpenAPIJSON = Operation[None, Raw]{
	Method: "GET", Path: "/api/v1/openapi.json",
	Role: RoleNone, Action: "openapi",
	ID: "getOpenAPIJSON", Tag: "node",
	Summary: "Get this document as JSON",
}

var GetOpenAPIYAML = Operation[None, Raw]{
	Method: "GET", Path: "/api/v1/openapi.yaml",
	Role: RoleNone, Action: "openapi",
	ID: "getOpenAPIYAML", Tag: "node",
	Summary: "Get this document as YAML",
}

var ReloadConfiguration = Operation[None, Reloaded]{
	Method: "POST", Path: "/api/v1/reload",
	Role: RoleAdmin, Action: "config.reload",
	ID: "reloadConfiguration", Tag: "node",
	Summary: "Reload this node's configuration",
	Description: "Without `discard`, the effect is that of SIGHUP. The status is 400 if the configuration is invalid " +
		"and nothing was applied.",
	Parameters: []Parameter{undoLeftovers},
	Result:     "The configuration was reloaded, except for what `errors` lists.",
	Errors:     []int{404},
}

var PreviewReload = Operation[None, ReloadPreview]{
	Method: "POST", Path: "/api/v1/reload/preview",
	Role: RoleAdmin, Action: "config.reload",
	ID: "previewReload", Tag: "node",
	Summary: "Preview what a reload of this node would change and discard",
	Result:  "The estimate. Nothing was changed.",
}

// ReloadPreview says how many stored messages a confirmed reload would discard, and the result that it would have.
type ReloadPreview struct {
	DiscardEstimate
	Result  Reloaded `json:"result"`
	Effects []string `json:"effects,omitempty"` // what the reload stops, turns on, undoes or locks out
	// Whether the reload has this result only with the parameter discard.
	NeedsConfirmation bool `json:"needs_confirmation,omitzero"`
}

// ReloadPlan holds the expected result of a reload, and the parts of the configuration that can discard messages.
type ReloadPlan struct {
	Result            Reloaded
	Effects           []string            // see Outcome
	Policies          []definitions.Entry // all policies after the reload, in order of precedence
	PoliciesChanged   bool
	Queues            map[string]queuesettings.Update
	NeedsConfirmation bool // see ReloadPreview
}

// Reloaded is the result of a reload.
type Reloaded struct {
	// Name of the node that reloaded. Absent on a standalone node.
	Node         string   `json:"node,omitempty"`
	Changed      []string `json:"changed"`       // keys of the settings that have a new value
	QueueChanges []string `json:"queue_changes"` // what happened to queues, bindings, SNS topics, policies and quotas
	NeedRestart  []string `json:"need_restart"`  // keys of the changed settings that need a restart
	Warnings     []string `json:"warnings"`      // what needs attention, such as another node to reload
	Errors       []string `json:"errors"`        // why a part of the configuration was not applied
	// Whether the node was started without a configuration file.
	NoFile bool `json:"no_file,omitzero"`
	// Hints for names that have the spelling of another protocol.
	Hints []string `json:"hints,omitempty"`
	// In a preview, the values of the settings in changed and need_restart, unless they are secret or queue_changes has the details.
	Differences []SettingDifference `json:"differences,omitempty"`
}

// SettingDifference holds the old and new value of a setting. Of a list of structured items, it has only those that differ.
type SettingDifference struct {
	Key string `json:"key"`
	Old string `json:"old"`
	New string `json:"new"`
}

// Checks says which access checks are on.
type Checks struct {
	Logins      bool `json:"logins"`       // STOMP, MQTT, OpenWire and AMQP clients must log in
	AccessKeys  bool `json:"access_keys"`  // SQS and SNS requests must be signed
	ACL         bool `json:"acl"`          // clients need permissions
	AdminLogins bool `json:"admin_logins"` // the admin API and the console require a login
	// The listeners that admit clients without credentials in any case.
	AllowAnonymous []string `json:"allow_anonymous,omitempty"`
}

// Node is a node. Each additional property holds the settings that clients need for the plugin with that name.
type Node struct {
	Version string `json:"version"`
	// Name in the cluster. Absent on a standalone node.
	Name      string            `json:"name,omitempty"`
	Ack       string            `json:"ack,omitempty"`      // the cluster.ack setting
	Listeners map[string]string `json:"listeners"`          // addresses by listener name
	Warnings  []string          `json:"warnings,omitempty"` // what needs attention on this node
	Checks    *Checks           `json:"checks,omitzero"`    // absent until a cluster node has the definitions
	Users     bool              `json:"users"`              // whether clients must log in
	// What this node has been failing at for a minute, unless it is a primary. The overview lists the problems of those.
	Problems []string `json:"problems,omitempty"`
	// Whether the node is the primary on a shared data directory.
	SharedStorage bool `json:"shared_storage,omitzero"`
	// Whether the node stores messages on disk, and can therefore take backups.
	Backups bool `json:"backups,omitzero"`
	// Plugins holds the plugin settings that a client needs in order to connect, keyed by plugin name. In JSON, each
	// entry becomes a field of the Node object.
	Plugins map[string]any `json:",embed"`
}
