package recovery

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
)

// ErrState marks an operation that the cluster's current state does not allow.
var ErrState = errors.New("invalid cluster state")

// Action is what a node must do next.
type Action uint8

// Actions.
const (
	Wait Action = iota // change nothing, and decide again later with new reports

	Found   // start a new list of log members
	Rejoin  // vote under the name that this data directory already holds
	Replace // take a log member's name from another data directory, which can then never join again

	ReadLog  // fill in LogView.Last from any replica, and decide again
	ProbeLog // fill in LogView.Last from the log's leader, and decide again
	WatchLog // like ProbeLog, but also wait long enough to fill in LogView.InUse

	Follow       // apply the log to the store
	OpenLog      // switch to the newest generation of the log
	AwaitRestore // halt until Step.Nodes[0] has started a log from its restored backup
	Fetch        // look for a peer's snapshot
	Delete       // replace the store with the snapshot
	Quarantine   // like Delete, but keep the old store
	Reseed       // seal the log, and replace it with a new generation that starts from the store
	Halt         // keep the store, and serve nothing until a reseed
)

// Step is a decision about a broker's store or the log.
type Step struct {
	Action Action
	// Reason explains Wait, Fetch, Quarantine and Halt.
	Reason error
	Nodes  []string // what Bootstrap waits for

	Store      change.LogPosition // the position that Delete, Quarantine and Reseed assume; see CheckStore
	Generation uint32             // the generation that Reseed starts
	// Reseed assumes that the old log ends at LogEnd, and must first seal it up to SealEnd with cluster.Seal. Both are
	// zero if that log does not exist.
	LogEnd, SealEnd uint64
}

// CheckStore fails unless the store is at the position that the step assumes.
func (s Step) CheckStore(at change.LogPosition) error {
	if at != s.Store {
		return fmt.Errorf("%w: the store has changed since it was checked at record %d of generation %d",
			ErrState, s.Store.Seq, s.Store.Generation)
	}
	return nil
}

// State is what a broker knows without asking another node.
type State struct {
	Node         string
	At           change.LogPosition // of its store
	Generation   uint32             // the newest generation of the log that it has opened
	Brokers      []string           // every broker that may have data, including this one; sorted
	Database     bool               // an SQL database stores the log
	Seeds        int                // the number of addresses in cluster.join
	MissingSeeds []string           // those at which no node has been found
}

// Role is what a node does.
type Role uint8

// Roles.
const (
	Starting Role = iota // a broker that is not following the log
	Standby
	Primary
	Witness
)

// Peer is one node's response to a status request. A list of responses includes the node that asked. Decisions compare
// the list with State.Brokers to find the brokers that did not respond.
type Peer struct {
	Node   string
	Role   Role
	Opened bool // its store is open; otherwise, At holds only the generation of its log
	At     change.LogPosition
}

func (p Peer) hasState() bool { return p.At.Hash != cluster.Hash{} }

// LogView is what a node has learned about the log.
type LogView struct {
	Newest uint32 // the highest generation that is known to have been created

	Asked   Action // the request that filled in the remaining fields: ReadLog, ProbeLog or WatchLog; zero if none
	Err     error  // why that request failed
	Last    uint64 // the last record of the log that the node has open
	Missing bool   // that log no longer exists
	InUse   bool   // it has grown while the node was watching
}
