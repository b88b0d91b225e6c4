package jetstream

import (
	"errors"
	"fmt"
	"slices"
	"sync"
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
		"leader disconnected":             {led, groupView{self: "a", leader: "b", peers: []string{"c"}, quorum: 2}, 2},
		"leader stalled":                  {led, groupView{self: "a", leader: "b", peers: both, quorum: 2, stalled: true}, 2},
		"partitioned":                     {led, groupView{self: "a", leader: "b", quorum: 2}, 0},
		"rejoined without a known leader": {groupView{self: "a", quorum: 2}, groupView{self: "a", peers: both, quorum: 2}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			now, first := time.Now(), 0
			var e election
			e.shouldCampaign(now, c.before)
			for i := 1; i <= int(maxCampaignTime/electionPollInterval); i++ {
				if now = now.Add(electionPollInterval); e.shouldCampaign(now, c.after) && first == 0 {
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
	info, err := s.open(0).stream.Info(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	group := info.Cluster.RaftGroup
	for i, one := range s.running {
		node := one.raftNode(group)
		if node == nil || node.Group() != group || node.ID() != one.peerID(one.Name()) {
			t.Fatalf("server %d: raftNode returned %v, want this server's node in group %q", i, node, group)
		}
		if peers := one.peers(); len(peers) != replicas-1 || slices.Contains(peers, node.ID()) {
			t.Errorf("server %d (Raft ID %s) has peers %v, want exactly the other servers", i, node.ID(), peers)
		}
	}
	ctx, first := testContext(t), s.running[0].raftNode(group)
	for term := first.Term(); first.Term() == term; {
		for _, one := range s.running {
			campaignAfter(one.raftNode(group), 0)
		}
		if err := wait.Sleep(ctx, electionPollInterval); err != nil {
			t.Fatal("campaignAfter started no election")
		}
	}
}

// The stream's Raft leader steps down repeatedly while appends are in flight. Each record must be stored exactly once,
// at its expected sequence number.
func TestAppendsSurviveLeaderChanges(t *testing.T) {
	skipIfShort(t)
	const records, window = 600, 8
	s := startServers(t, nil)
	l := s.open(0)
	info, err := l.stream.Info(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	var stepping sync.WaitGroup
	stepping.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-ended:
				return
			case <-time.After(100 * time.Millisecond):
			}
			for _, one := range s.running {
				if node := one.raftNode(info.Cluster.RaftGroup); node != nil && node.Leader() {
					_ = node.StepDown() // it may already have stepped down
				}
			}
		}
	})
	slots := make(chan struct{}, window)
	errs := make(chan error, records)
	for n := range uint64(records) {
		slots <- struct{}{}
		l.Append(n, fmt.Appendf(nil, "record %d", n+1), func(seq uint64, err error) {
			if err == nil && seq != n+1 {
				err = errors.New("stored at the wrong sequence number")
			}
			if err != nil {
				err = fmt.Errorf("append of record %d returned sequence %d: %w", n+1, seq, err)
			}
			errs <- err
			<-slots
		})
	}
	for range records {
		if err := <-errs; err != nil {
			t.Error(err)
		}
	}
	close(ended)
	stepping.Wait()
	for n := range uint64(records) {
		m, err := l.stream.GetMsg(testContext(t), n+1)
		if err != nil || !slices.Equal(m.Data, fmt.Appendf(nil, "record %d", n+1)) {
			t.Fatalf("reading record %d returned %v, %v, want the appended data", n+1, m, err)
		}
	}
}
