package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
)

// cluster implements the script command "cluster FILE", which starts a fake cluster with one admin API per node. The
// command reads these files:
//   - FILE holds the cluster status.
//   - FILE.verify is optional. It holds the response to a request to compare the brokers' stores.
//
// The command sets an environment variable to the admin address of each reachable node, such as ADMIN_a for node "a".
// It also sets BROKER_ADMIN, the CLI's default address, to the address of the node that the "Node" field in FILE names.
func cluster(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 1 {
		ts.Fatalf("usage: cluster FILE")
	}
	c := &fakeCluster{}
	ts.Check(json.Unmarshal([]byte(ts.ReadFile(args[0])), &c.status))
	ts.Check(json.Unmarshal([]byte(ts.ReadFile(args[0]+".verify")), &c.verify))
	ctx, stop := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	ts.Defer(func() {
		stop()
		serving.Wait()
	})
	c.mu.Lock() // lock because the first node starts serving while later nodes are still being set up
	defer c.mu.Unlock()
	for i := range c.status.Nodes {
		n := &c.status.Nodes[i]
		if !n.Reachable {
			continue
		}
		server, err := admin.New(nil, admin.Options{Logger: slog.New(slog.DiscardHandler), Cluster: fakeNode{c, n.Node}})
		ts.Check(err)
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		ts.Check(err)
		n.Addresses = map[string]string{"admin": ln.Addr().String()}
		ts.Setenv("ADMIN_"+n.Node, ln.Addr().String())
		if n.Node == c.status.Node {
			ts.Setenv("BROKER_ADMIN", ln.Addr().String())
		}
		serving.Go(func() { _ = server.Serve(ctx, ln) })
	}
}

// fakeCluster is the state shared by the fake nodes.
type fakeCluster struct {
	mu     sync.Mutex
	status status.Cluster
	verify adminapi.ClusterVerify
}

// fakeNode is one node's view of a fakeCluster.
type fakeNode struct {
	*fakeCluster
	name string
}

// Status returns the shared status.
func (n fakeNode) Status(context.Context) (status.Cluster, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	st := n.status
	st.Nodes = slices.Clone(st.Nodes)
	st.Node = n.name
	for _, other := range st.Nodes {
		if other.Node == n.name {
			st.Role = other.Role
		}
	}
	return st, nil
}

// Handover swaps the roles of the primary and a standby. Two special target names simulate failures:
//   - "other" promotes a different standby than the one requested.
//   - "nobody" re-elects the current primary.
func (n fakeNode) Handover(_ context.Context, to string) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	next := slices.IndexFunc(n.status.Nodes, func(c status.Node) bool {
		return c.Role == "standby" && (to == "" || to == c.Node || to == "other") || to == "nobody" && c.Node == n.status.Primary
	})
	if next < 0 {
		return fmt.Errorf("%w: there is no standby %s", core.ErrInvalidArgument, to)
	}
	for i := range n.status.Nodes {
		if n.status.Nodes[i].Role == "primary" {
			n.status.Nodes[i].Role = "standby"
		}
	}
	n.status.Nodes[next].Role = "primary"
	n.status.Primary = n.status.Nodes[next].Node
	n.status.Epoch++
	return nil
}

// Verify returns the response that the test script supplied in FILE.verify; see the cluster function.
func (n fakeNode) Verify(context.Context) (adminapi.ClusterVerify, error) { return n.verify, nil }

// Remove succeeds only for node d.
func (n fakeNode) Remove(_ context.Context, node string) error {
	if node != "d" {
		return fmt.Errorf("%w: %s holds a log replica", admin.ErrClusterState, node)
	}
	return nil
}

// Replace succeeds if it is confirmed.
func (n fakeNode) Replace(_ context.Context, node, confirm string) error {
	if confirm != node {
		return fmt.Errorf("%w: replacing %s can lose writes", core.ErrInvalidArgument, node)
	}
	return nil
}

// Reseed always fails. If confirm is not this node's name, the error reports the mismatch. Otherwise, the error says
// that the log needs no reseed.
func (n fakeNode) Reseed(_ context.Context, confirm string) error {
	if confirm != n.name {
		return fmt.Errorf("%w: the confirmation names %s, but this node is %s", core.ErrInvalidArgument, confirm, n.name)
	}
	return fmt.Errorf("%w: cannot reseed: the replication log has not lost any records", admin.ErrClusterState)
}
