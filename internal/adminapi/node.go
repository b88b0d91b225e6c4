package adminapi

import (
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/queuesettings"
)

// ReloadPreview says what a reload would discard and change.
type ReloadPreview struct {
	DiscardEstimate
	Result  Reloaded `json:"result"`
	Effects []string `json:"effects,omitempty"` // see Outcome
}

// ReloadPlan holds the expected result of a reload, and the parts of the configuration that can discard messages.
type ReloadPlan struct {
	Result          Reloaded
	Effects         []string            // see Outcome
	Policies        []definitions.Entry // all policies after the reload, in order of precedence
	PoliciesChanged bool
	Queues          map[string]*queuesettings.Declaration
}

// Reloaded is the result of reloading a node's configuration.
type Reloaded struct {
	Node         string   `json:"node,omitempty"` // name in the cluster; empty if standalone
	Changed      []string `json:"changed"`        // keys of the settings that have a new value
	QueueChanges []string `json:"queue_changes"`  // what happened to queues and bindings, in sentences
	NeedRestart  []string `json:"need_restart"`   // keys of the changed settings that did not take effect
	Warnings     []string `json:"warnings"`       // declared queues, bindings and edits of definitions that were not applied
	Errors       []string `json:"errors"`         // why a part of the configuration was not applied
}

// Node is the response of GET /api/v1/node.
type Node struct {
	Version   string            `json:"version"`
	Name      string            `json:"name,omitempty"`     // name in the cluster; empty if standalone
	Ack       string            `json:"ack,omitempty"`      // the cluster.ack setting
	Listeners map[string]string `json:"listeners"`          // address of each listener, keyed by listener name
	Warnings  []string          `json:"warnings,omitempty"` // what needs an operator's attention on this node
	Users     bool              `json:"users"`              // whether an authentication plugin is configured
	// SharedStorage is set if the node is the primary on a shared data directory.
	SharedStorage bool `json:"shared_storage,omitzero"`
	// Plugins holds the plugin settings that a client needs in order to connect, keyed by plugin name. In JSON, each
	// entry becomes a field of the Node object.
	Plugins map[string]any `json:",embed"`
}
