package replica

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/internal/pace"
	"github.com/leasemq/broker/internal/status"
)

func TestProblemsNameTheSlowPart(t *testing.T) {
	st := status.Cluster{Primary: "a", Nodes: []status.Node{{Node: "a"}, {Node: "b"}, {Node: "c"}, {Node: "unmeasured"}}}
	s := pace.Sample{RoundTrip: 70 * time.Millisecond, Fsync: 250 * time.Millisecond, Commit: time.Second, Loss: 0.05, Traffic: 2.5e6}
	assessSpeed(&st, map[string]pace.Verdict{
		"a": {Sample: s, SlowCommit: true}, "b": {Sample: s, SlowDisk: true}, "c": {Sample: s, SlowNetwork: true, Busy: true},
	}, "MySQL")
	want := []string{
		"the database is slow: a commit from a to MySQL takes 1000 ms",
		"the disk of b is slow: fsync takes 250 ms",
		"the network of c is slow: a round trip to MySQL takes 70 ms, with 5% packet loss, and its traffic of 20 Mbit/s may exhaust its bandwidth",
	}
	if !slices.Equal(st.Problems, want) {
		t.Errorf("Problems = %q, want %q", st.Problems, want)
	}
}

func TestTransferredSumsAllInterfaces(t *testing.T) {
	const table = "Inter-| Receive | Transmit\n lo: 1 7 0 0 0 0 0 0 20 7 0\neth0:300 7 0 0 0 0 0 0 4000 7 0\n"
	if got := transferred(table); got != 4321 {
		t.Errorf("transferred = %d, want 4321", got)
	}
}
