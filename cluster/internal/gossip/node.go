package gossip

import (
	"bytes"
	"compress/flate"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"regexp"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
)

// MaxNodeBytes is the size limit of an encoded Node.
const MaxNodeBytes = memberlist.MetaMaxSize

// compressedMark precedes metadata that is compressed with DEFLATE. JSON cannot start with it.
const compressedMark = "\x01"

// RoleLog is the role of nodes that hold a replica of the log.
const RoleLog = "log"

// Node is the metadata that a member publishes about itself. Peers treat it only as a hint.
type Node struct {
	Name    string `json:"n,omitempty"` // 1 to 64 letters, digits and . _ -; unique in the cluster
	LogAddr string `json:"r,omitempty"` // host:port of this node's cluster.listen
	// Addresses that clients connect to, by listener name, such as "stomp".
	Clients map[string]string `json:"c,omitempty"`
	// The host:port on which this node accepts clients relayed by a standby.
	Relay        string   `json:"y,omitempty"`
	Roles        []string `json:"o,omitempty"`
	Version      string   `json:"v,omitempty"`
	PrimaryEpoch uint32   `json:"e,omitempty"` // epoch in which the node believes it is the primary, or 0
	Applied      uint64   `json:"a,omitempty"` // last log record that the node has applied; may be out of date
	Expect       int      `json:"x,omitempty"` // expected number of log members; see Gossip.Bootstrap
	Leaving      bool     `json:"l,omitempty"` // set by Gossip.Leave
	// Sorted names of the log members; empty until the node knows them.
	LogMembers []string `json:"m,omitempty"`
	// Why the node is not working; may be truncated to fit MaxNodeBytes.
	Fault string `json:"w,omitempty"`
	// Names of the brokers that were removed from the node's shard, for the other shards.
	Removed []string `json:"z,omitempty"`
	// What the node's binary supports; see peers.Feature.
	Features []string `json:"f,omitempty"`

	// Ballot identifies the proposed list of log members that the node supports while the cluster is forming. The node
	// either proposed that list itself or accepted it from a peer. See Gossip.Bootstrap.
	Ballot   string   `json:"b,omitempty"`
	Proposal []string `json:"p,omitempty"` // sorted names of the log members that the node proposes

	Shard      int    `json:"h,omitempty"` // number of the shard that the node belongs to
	Generation uint32 `json:"g,omitempty"` // log generation that PrimaryEpoch belongs to

	// Advertised holds the addresses that brokers pass on to their clients, by listener name. To save space, an address
	// of the form :PORT is on AdvertisedHost.
	Advertised     map[string]string `json:"d,omitempty"`
	AdvertisedHost string            `json:"t,omitempty"`
}

// encode validates and encodes n. If the result exceeds MaxNodeBytes, encode drops n.Removed and n.Clients and, if
// necessary, shortens n.Fault. These cuts are safe, because peers use those fields only for display.
// As a last resort it drops the advertised addresses, which must not keep a node from announcing its role.
func (n Node) encode() ([]byte, error) {
	if !validName(n.Name) {
		return nil, fmt.Errorf("invalid node name %q: use 1 to 64 letters, digits, dots, - or _", n.Name)
	}
	b, err := n.marshal()
	if len(b) > MaxNodeBytes && n.Removed != nil {
		n.Removed = nil
		b, err = n.marshal()
	}
	for err == nil && len(b) > MaxNodeBytes && (n.Clients != nil || n.Fault != "") {
		if n.Clients == nil {
			n.Fault = n.Fault[:max(strings.LastIndexByte(n.Fault, ' '), 0)]
		}
		n.Clients = nil
		b, err = n.marshal()
	}
	if len(b) > MaxNodeBytes {
		n.Advertised = nil
		n.AdvertisedHost = ""
		b, err = json.Marshal(n)
	}
	if err != nil {
		return nil, err
	}
	if len(b) > MaxNodeBytes {
		return nil, fmt.Errorf("metadata of node %s is %d bytes, over the limit of %d", n.Name, len(b), MaxNodeBytes)
	}
	return b, nil
}

// marshal returns n as JSON. It compresses the result if the advertised addresses do not fit even without n.Clients. That
// happens with the long names of Kubernetes pods, which differ only in their endings.
func (n Node) marshal() ([]byte, error) {
	b, err := json.Marshal(n)
	if err != nil || len(b) <= MaxNodeBytes || len(n.Advertised) == 0 || n.Clients != nil {
		return b, err
	}
	out := bytes.NewBufferString(compressedMark)
	w, _ := flate.NewWriter(out, flate.BestCompression) // the level is valid
	_, err = w.Write(b)
	err = errors.Join(err, w.Close())
	return out.Bytes(), err
}

// decode decodes a peer's metadata. Unknown fields are ignored for forward compatibility.
func decode(b []byte) (Node, error) {
	if len(b) > MaxNodeBytes {
		return Node{}, fmt.Errorf("metadata is %d bytes, over the limit of %d", len(b), MaxNodeBytes)
	}
	if compressed, ok := bytes.CutPrefix(b, []byte(compressedMark)); ok {
		var err error
		// DEFLATE cannot expand MaxNodeBytes to more than about 512 KiB.
		if b, err = io.ReadAll(flate.NewReader(bytes.NewReader(compressed))); err != nil {
			return Node{}, fmt.Errorf("decompress metadata: %w", err)
		}
	}
	var n Node
	if err := json.Unmarshal(b, &n); err != nil {
		return Node{}, err
	}
	if !validName(n.Name) {
		return Node{}, fmt.Errorf("invalid node name %q", n.Name)
	}
	return n, nil
}

var namePattern = regexp.MustCompile(`^[A-Za-z0-9._-]+$`)

func validName(s string) bool { return len(s) <= 64 && namePattern.MatchString(s) }

// State is a member's liveness as this node sees it.
type State int

// The states of a member.
const (
	Alive State = iota + 1
	Left        // announced its departure
	Dead        // stopped responding
)

// String returns the name of s.
func (s State) String() string {
	switch s {
	case Alive:
		return "alive"
	case Left:
		return "left"
	case Dead:
		return "dead"
	}
	return fmt.Sprintf("State(%d)", int(s))
}

// Member is this node's view of one node.
type Member struct {
	ID      string
	Address netip.AddrPort // gossip address
	Node    Node           // zero if the metadata is invalid
	State   State
	Since   time.Time // local time of the last State change
}
