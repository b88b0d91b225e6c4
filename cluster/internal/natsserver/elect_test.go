package natsserver

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

// Each case changes what a server knows about its Raft group, for example by removing the leader. The test then calls
// shouldCampaign once per poll interval, and checks which call first starts an election.
func TestShouldCampaign(t *testing.T) {
	both := []string{"b", "c"}
	led := groupView{self: "a", leader: "b", peers: both, quorum: 2}
	for name, c := range map[string]struct {
		before, after groupView
		first         int // number of the first poll that starts an election; 0 for never
	}{
		"healthy leader":                  {led, led, 0},
		"is the leader":                   {groupView{self: "a", leader: "a", peers: both, quorum: 2}, groupView{self: "a", leader: "a", quorum: 2}, 0},
		"leader stepped down":             {led, groupView{self: "a", peers: both, quorum: 2}, 2},
		"stepped down itself":             {groupView{self: "a", leader: "a", peers: both, quorum: 2}, groupView{self: "a", peers: both, quorum: 2}, 11},
		"leader disconnected":             {led, groupView{self: "a", leader: "b", peers: []string{"c"}, quorum: 2}, 2},
		"leader stalled":                  {led, groupView{self: "a", leader: "b", peers: both, quorum: 2, stalled: true}, 2},
		"partitioned":                     {led, groupView{self: "a", leader: "b", quorum: 2}, 0},
		"rejoined without a known leader": {groupView{self: "a", quorum: 2}, groupView{self: "a", peers: both, quorum: 2}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			now, first := time.Now(), 0
			var e election
			e.shouldCampaign(now, c.before)
			for i := 1; i <= int(maxCampaignTime/pollInterval); i++ {
				if now = now.Add(pollInterval); e.shouldCampaign(now, c.after) && first == 0 {
					first = i
				}
			}
			if first != c.first {
				t.Errorf("the first election started at poll number %d, want %d (0 means never)", first, c.first)
			}
		})
	}
}

func TestElectionStartsAtOnceOnlyIfTheLeaderIsGone(t *testing.T) {
	both := []string{"b", "c"}
	for name, c := range map[string]struct {
		view  groupView
		delay time.Duration
		ok    bool
	}{
		"first survivor":       {groupView{self: "a", leader: "b", peers: []string{"c"}}, 0, true},
		"second survivor":      {groupView{self: "c", leader: "b", peers: []string{"a"}}, electStagger, true},
		"deposed leader":       {groupView{self: "d", peers: both, deposed: true}, 0, true},
		"election in progress": {groupView{self: "a", peers: both}, 0, false},
		"slow leader":          {groupView{self: "a", leader: "b", peers: both, stalled: true}, 0, false},
	} {
		if delay, ok := c.view.campaignDelay(); delay != c.delay || ok != c.ok {
			t.Errorf("%s: campaignDelay() = %v, %t, want %v, %t", name, delay, ok, c.delay, c.ok)
		}
	}
}

// The package calls unexported NATS functions through go:linkname. A NATS upgrade could change them without causing a
// compile error, so this test checks that they still work.
func TestRaftLinknames(t *testing.T) {
	t.Parallel()
	s := startServers(t, nil)
	s.open(0)
	for i := range replicas {
		s.await("the stream's group to start", func() bool { return s.group(i) != "" })
	}
	group := s.group(0)
	for i, one := range s.running {
		node := one.raftNode(group)
		if node == nil || node.Group() != group || node.ID() != one.nats().Node() {
			t.Fatalf("server %d: raftNode returned %v, want this server's node in group %q", i, node, group)
		}
		if peers := one.peers(); len(peers) != replicas-1 || slices.Contains(peers, one.Name()) {
			t.Errorf("server %d has peers %v, want exactly the other servers", i, peers)
		}
	}
	for _, one := range s.running {
		for _, other := range s.running {
			s.await(one.Name()+" to know the name of "+other.Name(), func() bool {
				return one.nameOf(one.groups()[group], other.nats().Node()) == other.Name()
			})
		}
	}
	ctx, first := testContext(t), s.running[0].raftNode(group)
	for term := first.Term(); first.Term() == term; {
		for _, one := range s.running {
			campaignAfter(one.raftNode(group), 0)
		}
		if err := wait.Sleep(ctx, pollInterval); err != nil {
			t.Fatal("campaignAfter started no election")
		}
	}
}

func TestLeaderThatCrashesAfterAPauseIsReplaced(t *testing.T) {
	var e election
	now := time.Now()
	view := groupView{self: "a", leader: "c", peers: []string{"b", "c"}, quorum: 2}
	e.shouldCampaign(now, view)
	view.stalled = true // all disks hang, which also pauses the checks
	e.shouldCampaign(now, view)

	resumed := now.Add(2*pauseThreshold + maxCampaignTime)
	e.postpone(resumed)
	view.peers = []string{"b"}
	if !e.shouldCampaign(resumed, view) {
		t.Error("the server starts no election")
	}
	if e.shouldCampaign(resumed.Add(2*maxCampaignTime), view) {
		t.Error("the server still starts elections after the time limit")
	}
}
