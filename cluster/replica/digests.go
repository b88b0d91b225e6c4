package replica

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/internal/status"
)

// digestMismatches describes each node whose own settings, such as tokens, differ from the primary's. A failover to
// such a node would change who can connect or how queues behave.
//
// Nodes report these settings as hashes (digests). Nodes that report none are not compared. Such a node is
// unreachable, or is a witness whose admin API requires no authentication.
func digestMismatches(st *status.Cluster) (problems []string) {
	i := slices.IndexFunc(st.Nodes, func(n status.Node) bool { return n.Node == st.Primary })
	if i < 0 || len(st.Nodes[i].Digests) == 0 {
		return nil
	}
	primary := st.Nodes[i].Digests
	for _, n := range st.Nodes {
		if len(n.Digests) == 0 || n.Role == string(peers.RoleStarting) {
			continue
		}
		if secrets := st.Nodes[i].Secrets; len(secrets) > 0 && len(n.Secrets) > 0 && secrets[0] != n.Secrets[0] {
			continue // the digests are keyed with different cluster secrets, so they cannot be compared
		}
		differing := maps.Clone(n.Digests)
		// A setting that only the primary has also counts as a mismatch. A witness is exempt, because it serves no
		// clients and need not have every setting.
		if n.Role != string(peers.RoleWitness) {
			maps.Copy(differing, primary)
		}
		maps.DeleteFunc(differing, func(setting, _ string) bool { return n.Digests[setting] == primary[setting] })
		if len(differing) > 0 {
			problems = append(problems, fmt.Sprintf("configuration mismatch: %s differs from primary %s in %s",
				n.Node, st.Primary, strings.Join(slices.Sorted(maps.Keys(differing)), ", ")))
		}
	}
	return problems
}

// secretMismatches describes each pair of nodes in which one node does not accept the other's cluster secret. This
// happens if an operator skips a step while rotating the secret. The two nodes cannot connect to each other, so only a
// third node that can reach both sees the problem.
func secretMismatches(st *status.Cluster) (problems []string) {
	for _, n := range st.Nodes {
		for _, peer := range st.Nodes {
			if len(n.Secrets) > 0 && len(peer.Secrets) > 0 && !slices.Contains(n.Secrets, peer.Secrets[0]) {
				problems = append(problems, fmt.Sprintf("%s does not accept cluster secret %s, which %s uses",
					n.Node, peer.Secrets[0], peer.Node))
			}
		}
	}
	return problems
}
