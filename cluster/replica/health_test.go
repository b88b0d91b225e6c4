package replica

import (
	"strings"
	"testing"
)

func TestFailuresToleratedAndProblems(t *testing.T) {
	diverge := func(st *Status) { st.Nodes[1].Role, st.Nodes[1].Warning = "starting", "diverged" }
	for name, c := range map[string]struct {
		edit      func(*Status)
		tolerated int
		problems  string
	}{
		"healthy":          {func(*Status) {}, 1, ""},
		"harmless warning": {func(st *Status) { st.Nodes[1].Warning = asyncWarning }, 1, ""},
		"no primary":       {func(st *Status) { st.Primary = "" }, 0, "no node is primary"},
		"witness down":     {func(st *Status) { st.Nodes[2].Reachable = false }, 0, "c cannot be reached"},
		"witness waiting": {func(st *Status) {
			st.Nodes[2].Reachable, st.Nodes[2].faulty, st.Nodes[2].Warning = false, true, "reason"
		}, 0, "c cannot be reached; its last report was: reason"},
		"witness without a log":   {func(st *Status) { st.Log.Replicas[2].State = "offline" }, 0, "the log replica on c is offline"},
		"no log leader":           {func(st *Status) { st.Log.Replicas = nil }, 0, "this node cannot reach a log leader that has a quorum"},
		"only standby diverged":   {diverge, 0, "b is not replicating: diverged"},
		"other standby is intact": {func(st *Status) { diverge(st); st.Nodes[2].Role = "standby" }, 1, "b is not replicating: diverged"},
		"one of two standbys is cut off": {func(st *Status) {
			st.Nodes[1].Relay, st.Nodes[1].faulty, st.Nodes[1].Warning, st.Nodes[2].Role = relayFailing, true, "reason", "standby"
		}, 0, "b is not ready: reason"},
		"single broker with an external log": {func(st *Status) { st.Nodes = st.Nodes[:1] }, 0, ""},
	} {
		st := Status{Primary: "a"}
		for i, role := range []string{"primary", "standby", "witness"} {
			node := string(rune('a' + i))
			st.Nodes = append(st.Nodes, NodeStatus{Node: node, Role: role, Reachable: true, KeepsLog: true})
			st.Log.Replicas = append(st.Log.Replicas, LogReplica{node, "current"})
		}
		c.edit(&st)
		st.assess()
		if got := strings.Join(st.Problems, "; "); got != c.problems || st.FailuresTolerated != c.tolerated {
			t.Errorf("%s: FailuresTolerated = %d and Problems = %q, want %d and %q", name, st.FailuresTolerated, got, c.tolerated, c.problems)
		}
	}
}
