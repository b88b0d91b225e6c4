package jetstream

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func TestReplicaStates(t *testing.T) {
	var tracker replicaTracker
	now, last := time.Now(), uint64(0)
	const recently = time.Millisecond
	// All steps use the same tracker, so each depends on the earlier ones. The log grows by 1,000 records per second.
	for _, step := range []struct {
		name string
		peer jetstream.PeerInfo
		want []string // expected replica state after each simulated second
	}{
		{"never heard from", jetstream.PeerInfo{Current: true}, []string{"offline"}},
		{"catching up", jetstream.PeerInfo{Active: recently, Lag: 5000}, []string{"behind", "behind"}},
		{"trailing under load", jetstream.PeerInfo{Active: recently, Lag: 300}, []string{"current", "current", "current", "current", "current"}},
		{"unknown to a new leader", jetstream.PeerInfo{Lag: 9000}, []string{"current"}},
		{"caught up", jetstream.PeerInfo{Active: recently}, []string{"current"}},
		{"falling behind", jetstream.PeerInfo{Active: recently, Lag: 5000}, []string{"current", "current", "behind"}},
		{"idle", jetstream.PeerInfo{Active: 2 * time.Second}, []string{"current"}},
		{"disconnected", jetstream.PeerInfo{Active: recently, Offline: true}, []string{"offline"}},
		{"connected but silent", jetstream.PeerInfo{Active: 4 * time.Second, Current: true}, []string{"offline"}},
	} {
		step.peer.Name = "b"
		for i, want := range step.want {
			now, last = now.Add(time.Second), last+1000
			tracker.observe(now, last, &jetstream.ClusterInfo{Leader: "a", Replicas: []*jetstream.PeerInfo{&step.peer, {Name: "c", Active: recently}}})
			if got := tracker.get(now)["b"]; got != want {
				t.Errorf("case %s, after %d s: replica state = %q, want %q", step.name, i+1, got, want)
			}
		}
	}
	now = now.Add(replicaExpiry + time.Second)
	tracker.observe(now, last, &jetstream.ClusterInfo{Leader: "a", Replicas: []*jetstream.PeerInfo{{Name: "b", Offline: true}, {Name: "c", Active: replicaExpiry}}})
	if got := tracker.get(now); got != nil {
		t.Errorf("after a report from a leader that reaches no follower, replica states = %v, want none", got)
	}
}
