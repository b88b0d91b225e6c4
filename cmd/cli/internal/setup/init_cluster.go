package setup

import (
	"crypto/rand"
	"net"
	"strconv"
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/command"
)

// initPortStep is the distance between the ports of nodes that share a machine.
const initPortStep = 100

// initNode is a node that "broker init" configures.
type initNode struct {
	Name       string // also the name of its directory; empty for a standalone broker
	Host       string
	Witness    bool
	PortOffset int
}

// planCluster places three nodes on the given hosts or, if there are none, on this machine.
func planCluster(hosts []string, witness bool) ([]initNode, error) {
	nodes := []initNode{{Name: "a"}, {Name: "b"}, {Name: "c", Witness: witness}}
	if len(hosts) == 0 {
		hosts = []string{"localhost", "localhost", "localhost"}
	}
	if len(hosts) != len(nodes) {
		return nil, command.Failf(command.ExitUsage,
			"--nodes needs three hosts, not %d; more brokers can join the cluster later", len(hosts))
	}
	if err := checkHosts("--nodes", hosts); err != nil {
		return nil, err
	}
	for i := range nodes {
		n := &nodes[i]
		n.Host = strings.ToLower(hosts[i])
		if n.Host == "localhost" {
			n.Host = "127.0.0.1"
		}
		for _, earlier := range nodes[:i] {
			if n.Local() != earlier.Local() {
				return nil, command.Failf(command.ExitUsage,
					"--nodes: %s and %s cannot reach each other; use loopback addresses for all nodes or for none",
					earlier.Host, n.Host)
			}
			if n.Local() || n.Host == earlier.Host {
				n.PortOffset += initPortStep
			}
		}
	}
	return nodes, nil
}

func newClusterName() string { return "leasemq-" + strings.ToLower(rand.Text()[:8]) }

func newClusterSecret() string { return rand.Text() + rand.Text() }

func (n initNode) clustered() bool { return n.Name != "" }

// Local reports whether the node runs on this machine's loopback interface.
func (n initNode) Local() bool { return net.ParseIP(n.Host).IsLoopback() }

// Port returns the port that the node uses in place of a standard port.
func (n initNode) Port(standard int) string { return strconv.Itoa(standard + n.PortOffset) }

// Address returns the address at which others reach one of the node's ports.
func (n initNode) Address(standard int) string { return net.JoinHostPort(n.Host, n.Port(standard)) }

// ClusterListen returns the address to bind for traffic between nodes. A remote node binds all interfaces, because its
// address may belong to a NAT gateway.
func (n initNode) ClusterListen(standard int) string {
	switch {
	case n.Local():
		return n.Address(standard)
	case strings.Contains(n.Host, ":"):
		return "[::]:" + n.Port(standard)
	}
	return "0.0.0.0:" + n.Port(standard)
}

// Advertise returns the value of cluster.advertise. It is empty for a DNS name, which some systems map to loopback on
// the machine itself. The node then derives its address from cluster.join.
func (n initNode) Advertise() string {
	if n.Local() || net.ParseIP(n.Host) == nil {
		return ""
	}
	return n.Host
}

// AdvertiseHost returns the value of node.advertise_host: a broker's DNS name, which is in the certificate. It is empty if
// the default is right, or if clients could not use the name.
func (n initNode) AdvertiseHost() string {
	if n.Witness || net.ParseIP(n.Host) != nil || strings.Contains(n.Host, "_") {
		return ""
	}
	return n.Host
}
