package replica

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/internal/status"
)

func TestFailuresToleratedAndProblems(t *testing.T) {
	diverge := func(st *status.Cluster) { st.Nodes[1].Role, st.Nodes[1].Warning = "starting", "diverged" }
	for name, c := range map[string]struct {
		edit      func(*status.Cluster)
		tolerated int
		problems  string
	}{
		"healthy":          {func(*status.Cluster) {}, 1, ""},
		"harmless warning": {func(st *status.Cluster) { st.Nodes[1].Warning = asyncWarning }, 1, ""},
		"no primary":       {func(st *status.Cluster) { st.Primary = "" }, 0, "no node is primary"},
		"witness down":     {func(st *status.Cluster) { st.Nodes[2].Reachable = false }, 0, "c cannot be reached"},
		"standby delayed":  {func(st *status.Cluster) { st.Nodes[1].Delayed = true }, 0, "b is running, but responds slowly"},
		"replacement responds to probes": {func(st *status.Cluster) {
			st.Nodes[1].Delayed, st.Nodes[1].Faulty, st.Nodes[1].Warning = true, true, "reason"
		}, 0, "b is running; its last report was: reason"},
		"witness waiting": {func(st *status.Cluster) {
			st.Nodes[2].Reachable, st.Nodes[2].Faulty, st.Nodes[2].Warning = false, true, "reason"
		}, 0, "c cannot be reached; its last report was: reason"},
		"witness without a log":   {func(st *status.Cluster) { st.Log.Replicas[2].State = "offline" }, 0, "the log replica on c is offline"},
		"no log leader":           {func(st *status.Cluster) { st.Log.Replicas = nil }, 0, "this node cannot reach a log leader that has a quorum"},
		"only standby diverged":   {diverge, 0, "b is not replicating: diverged"},
		"other standby is intact": {func(st *status.Cluster) { diverge(st); st.Nodes[2].Role = "standby" }, 1, "b is not replicating: diverged"},
		"one of two standbys is cut off": {func(st *status.Cluster) {
			st.Nodes[1].Relay, st.Nodes[1].Faulty, st.Nodes[1].Warning, st.Nodes[2].Role = relayFailing, true, "reason", "standby"
		}, 0, "b is not ready: reason"},
		"single broker with a database": {func(st *status.Cluster) { st.Nodes = st.Nodes[:1] }, 0, ""},
	} {
		st := status.Cluster{Primary: "a"}
		for i, role := range []string{"primary", "standby", "witness"} {
			node := string(rune('a' + i))
			st.Nodes = append(st.Nodes, status.Node{Node: node, Role: role, Reachable: true, LogMember: true})
			st.Log.Replicas = append(st.Log.Replicas, status.LogReplica{Name: node, State: "current"})
		}
		c.edit(&st)
		assess(&st, false)
		if got := strings.Join(st.Problems, "; "); got != c.problems || st.FailuresTolerated != c.tolerated {
			t.Errorf("%s: FailuresTolerated = %d and Problems = %q, want %d and %q", name, st.FailuresTolerated, got, c.tolerated, c.problems)
		}
	}
}

func TestQuorumFull(t *testing.T) {
	roomy, down := status.Node{LogMember: true, Reachable: true}, status.Node{LogMember: true}
	full, addedFull := status.Node{LogMember: true, Reachable: true, DiskFull: true}, status.Node{Reachable: true, DiskFull: true}
	for i, c := range []struct {
		nodes []status.Node
		want  bool
	}{
		{[]status.Node{roomy, roomy, full, addedFull}, false},
		{[]status.Node{roomy, down, down, addedFull}, false},
		{[]status.Node{roomy, full, full}, true},
		{[]status.Node{roomy, full, down}, true},
	} {
		if got := quorumFull(c.nodes); got != c.want {
			t.Errorf("case %d: quorumFull = %v, want %v", i, got, c.want)
		}
	}
}

func TestWarningsNameTheirNode(t *testing.T) {
	st := status.Cluster{
		Primary: "a",
		Nodes:   []status.Node{{Node: "a", Role: "primary", Reachable: true, Warnings: []string{"reason"}}},
		Log:     status.Log{Replicas: []status.LogReplica{{Name: "postgres", State: "current"}}},
	}
	assess(&st, true)
	if got := strings.Join(st.Warnings, "; "); !strings.HasPrefix(got, "a: reason; a is the only broker") || len(st.Problems) > 0 {
		t.Errorf("Warnings = %q and Problems = %q, want two warnings about a and no problem", got, st.Problems)
	}
}

func TestOnlyLastingProblemsAreLogged(t *testing.T) {
	var out strings.Builder
	p := problemLog{log: slog.New(slog.NewTextHandler(&out, nil))}
	healthy := &status.Cluster{FailuresTolerated: 1}
	degraded := &status.Cluster{Problems: []string{"c cannot be reached"}}
	now := time.Now()
	for i, step := range []struct {
		st    *status.Cluster
		lines int
	}{{degraded, 0}, {healthy, 0}, {degraded, 0}, {degraded, 1}, {degraded, 1}} {
		now = now.Add(problemLogDelay)
		p.observe(step.st, now)
		if got := strings.Count(out.String(), "c cannot be reached"); got != step.lines {
			t.Errorf("step %d: the log has %d lines, want %d", i, got, step.lines)
		}
	}
}
