package peers

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/status"
)

// Role is a node's current role. Later versions may add values.
type Role string

// Node roles.
const (
	RolePrimary  Role = "primary"
	RoleStandby  Role = "standby"
	RoleWitness  Role = "witness"  // stores the log but holds no broker state
	RoleStarting Role = "starting" // not following the log yet
)

// Status is a node's self-reported state.
type Status struct {
	Node       string `json:"node"`
	Role       Role   `json:"role"`
	Generation uint32 `json:"generation"` // generation of the log that the node follows
	Epoch      uint32 `json:"epoch"`
	Applied    uint64 `json:"applied"` // highest log sequence number applied or skipped
	Durable    uint64 `json:"durable"` // highest log sequence number that the store has synced to disk
	Hash       string `json:"hash"`    // hash of the last valid record: 32 hex digits, or empty
	Version    string `json:"version"`

	Features []Feature `json:"features,omitempty"` // what the node's binary supports; filled in by Server

	Relay   string            `json:"relay,omitempty"`   // address for relayed connections, host:port
	Clients map[string]string `json:"clients,omitempty"` // addresses that clients connect to, by listener name

	Degraded string `json:"degraded,omitempty"` // why the node is degraded; empty if it is healthy

	// Faulty is set if the problem described in Degraded is so severe that the node cannot work at all.
	Faulty bool `json:"faulty,omitempty"`
	// LogFaulty is set if the node's log replica cannot vote in elections. This can be true even if the replica has
	// every record.
	LogFaulty  bool   `json:"log_faulty,omitempty"`
	DiskFull   bool   `json:"disk_full,omitempty"`   // the node's disk is nearly full
	RelayState string `json:"relay_state,omitempty"` // whether the node's relay reaches the primary
	StoreState string `json:"store_state,omitempty"` // condition of the node's store

	LagMS  int64 `json:"lag_ms,omitempty"` // see cluster.Member.Lag
	Behind bool  `json:"behind,omitempty"` // the node is a standby that could not take over promptly
	Paused bool  `json:"paused,omitempty"` // the node has not given up the primary role, but its lease is not valid

	// A hash of each setting that is not replicated, by configuration key.
	Digests map[string]string `json:"digests,omitempty"`

	// Warnings describes what needs an operator's attention, although the node works.
	Warnings []string `json:"warnings,omitempty"`
	// Secrets holds the fingerprints of the cluster secrets that the node accepts. The node itself uses the first one.
	Secrets []string `json:"secrets,omitempty"`

	Connections map[string]int `json:"connections,omitempty"` // number of client connections by protocol
	Usage       status.Usage   `json:"usage,omitzero"`

	// HoldsAllData is set by a primary whose log is in a database from which an empty broker could restore everything.
	HoldsAllData bool `json:"holds_all_data,omitempty"`

	Roster Roster `json:"roster,omitempty"`

	Wall int64 `json:"wall,omitempty"` // the node's wall clock, in Unix milliseconds
	// TimeOffset is how far the cluster's time is ahead of the wall clock, in milliseconds. Only the primary sets it.
	TimeOffset int64 `json:"time_offset,omitempty"`
}

// Size limits of a Status.
const (
	maxStatusBytes   = 32 << 10
	maxNodeBytes     = 128
	maxRoleBytes     = 32
	maxVersionBytes  = 128
	maxAddressBytes  = 255
	maxClients       = 32
	maxClientBytes   = 64
	maxSecretsBytes  = 256
	maxDegradedBytes = 1024
	maxWarningsBytes = 3072 // of all warnings together; JSON can make them six times as long
)

// fitWarnings returns as many warnings as a Status has room for, made printable, followed by the number of others.
func fitWarnings(warnings []string) (fitted []string) {
	size := 0
	for i, warning := range warnings {
		warning = printable(warning, maxDegradedBytes)
		size += len(warning) + 1
		if size > maxWarningsBytes {
			return append(fitted, fmt.Sprintf("%d more warnings; run 'broker status' against that node",
				len(warnings)-i))
		}
		fitted = append(fitted, warning)
	}
	return fitted
}

// SetApplied copies the given log position into the Generation, Epoch, Applied and Hash fields of s.
func (s *Status) SetApplied(at change.LogPosition) {
	s.Generation = at.Generation
	s.Epoch = at.Epoch
	s.Applied = at.Seq
	s.Hash = hex.EncodeToString(at.Hash[:])
}

// Position returns the node's applied position, with a zero Time.
func (s *Status) Position() change.LogPosition {
	at := change.LogPosition{Generation: s.Generation, Epoch: s.Epoch, Seq: s.Applied}
	if b, err := hex.DecodeString(s.Hash); err == nil {
		copy(at.Hash[:], b)
	}
	return at
}

// Opened reports whether the node's store is open. Only then does the status include the store's position and hash.
func (s *Status) Opened() bool { return s.Hash != "" }

// check validates s before sending and after receiving.
func (s *Status) check() error {
	switch {
	case !isNode(s.Node):
		return fmt.Errorf("node field: %w", errField)
	case s.Role == "" || !isWord(string(s.Role), maxRoleBytes):
		return fmt.Errorf("role field: %w", errField)
	case s.Hash != "" && !isHash(s.Hash, 2*len(change.LogPosition{}.Hash)):
		return fmt.Errorf("hash field: %w", errField)
	case slices.ContainsFunc(s.Roster, RosterEntry.invalid):
		return fmt.Errorf("roster field: %w", errField)
	case s.Durable > s.Applied:
		return fmt.Errorf("durable position exceeds applied position: %w", errField)
	case !isText(s.Version, maxVersionBytes):
		return fmt.Errorf("version field: %w", errField)
	case s.Relay != "" && !isAddress(s.Relay):
		return fmt.Errorf("relay field: %w", errField)
	case len(s.Clients) > maxClients:
		return fmt.Errorf("too many client addresses (%d): %w", len(s.Clients), errField)
	case !isWord(s.RelayState, maxRoleBytes) || !isWord(s.StoreState, maxRoleBytes):
		return fmt.Errorf("relay_state or store_state field: %w", errField)
	case !isWord(strings.Join(s.Secrets, "-"), maxSecretsBytes):
		return fmt.Errorf("secrets field: %w", errField)
	case !isText(strings.Join(s.Warnings, ""), maxStatusBytes):
		return fmt.Errorf("warnings field: %w", errField)
	case !isText(s.Degraded, maxDegradedBytes):
		return fmt.Errorf("degraded field: %w", errField)
	}
	for key, digest := range s.Digests {
		if !isText(key+digest, maxDegradedBytes) {
			return fmt.Errorf("digests field: %w", errField)
		}
	}
	for name, address := range s.Clients {
		if !isWord(name, maxClientBytes) || !isText(address, maxAddressBytes) {
			return fmt.Errorf("clients field: %w", errField)
		}
	}
	return nil
}

// decodeStatus decodes and validates a status. Unknown fields are ignored for forward compatibility.
func decodeStatus(b []byte) (Status, error) {
	var s Status
	if len(b) > maxStatusBytes {
		return s, fmt.Errorf("node status is too large (%d bytes): %w", len(b), ErrMalformed)
	}
	if err := json.Unmarshal(b, &s); err != nil {
		return Status{}, fmt.Errorf("decode node status: %w: %w", ErrMalformed, err)
	}
	if err := s.check(); err != nil {
		return Status{}, fmt.Errorf("validate node status: %w: %w", ErrMalformed, err)
	}
	return s, nil
}

// isNode reports whether s is a valid node name: letters, digits, dots, - and _.
func isNode(s string) bool {
	return s != "" && isWord(strings.ReplaceAll(s, ".", ""), maxNodeBytes) && len(s) <= maxNodeBytes
}

// subjectOf returns a node's request subject. Dots are replaced because they separate NATS subject tokens.
func subjectOf(cluster, node string) string {
	return subjectPrefix + cluster + ".node." + strings.ReplaceAll(node, ".", "=")
}

func isWordByte(c byte) bool {
	return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '-' || c == '_'
}

// isWord reports whether s is at most limit bytes of letters, digits, - and _.
func isWord(s string, limit int) bool {
	for i := range len(s) {
		if !isWordByte(s[i]) {
			return false
		}
	}
	return len(s) <= limit
}

// isText reports whether s is at most limit bytes of printable UTF-8.
func isText(s string, limit int) bool {
	if len(s) > limit || !utf8.ValidString(s) {
		return false
	}
	for _, r := range s {
		if !unicode.IsPrint(r) {
			return false
		}
	}
	return true
}

func isHash(s string, digits int) bool {
	b, err := hex.DecodeString(s)
	return err == nil && len(b)*2 == digits
}

func isAddress(s string) bool {
	_, port, err := net.SplitHostPort(s)
	return err == nil && port != "" && isText(s, maxAddressBytes)
}
