package replica

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/cluster/peers"
)

// digestMismatches describes each node whose credentials, ACL or policies differ from the primary's. A failover to
// such a node would change who can connect or how queues behave.
//
// Nodes report these settings as hashes (digests). Nodes that report none, such as older versions, are not compared.
func (st *Status) digestMismatches() (problems []string) {
	i := slices.IndexFunc(st.Nodes, func(n NodeStatus) bool { return n.Node == st.Primary })
	if i < 0 || len(st.Nodes[i].Digests) == 0 {
		return nil
	}
	primary := st.Nodes[i].Digests
	for _, n := range st.Nodes {
		if len(n.Digests) == 0 || n.Role == string(peers.RoleStarting) {
			continue
		}
		differing := maps.Clone(n.Digests)
		if n.Role != string(peers.RoleWitness) { // a witness serves no clients, so it may lack settings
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
