package recovery

import (
	"errors"
	"reflect"
	"testing"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
)

func peerAt(node string, role Role, seq uint64) Peer {
	return Peer{Node: node, Role: role, Opened: true, At: change.LogPosition{Generation: 1, Epoch: 1, Seq: seq, Hash: cluster.Hash{1}}}
}

func TestSnapshotSources(t *testing.T) {
	all := []Peer{
		peerAt("halted", Starting, 9), peerAt("behind the log", Standby, 1), peerAt("b", Standby, 2),
		peerAt("primary", Primary, 3), peerAt("c", Standby, 5),
		{Node: "empty", Role: Standby},
	}
	var got []string
	for _, p := range Sources(all, 1, 3) {
		got = append(got, p.Node)
	}
	if want := []string{"primary", "c", "b"}; !reflect.DeepEqual(got, want) {
		t.Errorf("sources = %q, want %q", got, want)
	}
}

func TestReseedPreconditions(t *testing.T) {
	witness := Peer{Node: "w", Role: Witness}
	for name, c := range map[string]struct {
		other   Peer
		confirm string
		want    error
	}{
		"older peer":               {peerAt("b", Starting, 4), "a", nil},
		"newer peer":               {peerAt("b", Starting, 6), "a", ErrState},
		"peer follows the log":     {peerAt("b", Standby, 4), "a", ErrState},
		"absent peer, unconfirmed": {witness, "a", change.ErrInvalidArgument},
		"absent peer, confirmed":   {witness, "a without b", nil},
	} {
		all := []Peer{peerAt("a", Starting, 5), c.other}
		if err := checkReseed("a", c.confirm, []string{"a", "b"}, all); !errors.Is(err, c.want) {
			t.Errorf("%s: error = %v, want %v", name, err, c.want)
		}
	}
}

func TestReseedNamesWhatItDiscards(t *testing.T) {
	all := []Peer{peerAt("a", Starting, 21), peerAt("b", Starting, 20)}
	self := State{Node: "a", At: all[0].At, Generation: 1, Brokers: []string{"a", "b"}}
	for name, c := range map[string]struct {
		log             LogView
		want            Action
		logEnd, sealEnd uint64
	}{
		"unknown end":              {LogView{}, ProbeLog, 0, 0},
		"known end":                {LogView{Asked: ProbeLog, Last: 3}, Reseed, 3, 11},
		"stores at the seal's end": {LogView{Asked: ProbeLog, Last: 12}, Reseed, 12, 22},
		"no leader":                {LogView{Asked: ProbeLog, Err: cluster.ErrUnknown}, Wait, 0, 0},
		"no log":                   {LogView{Asked: ProbeLog, Err: cluster.ErrRefused, Missing: true}, Reseed, 0, 0},
		"another reseed's new log": {LogView{Asked: ProbeLog, Err: cluster.ErrRefused, Missing: true, Newest: 2}, Wait, 0, 0},
	} {
		if got := ConfirmReseed(self, c.log, all, "a"); got.Action != c.want || got.LogEnd != c.logEnd || got.SealEnd != c.sealEnd {
			t.Errorf("%s: step = %+v, want action %d and a seal from %d to %d", name, got, c.want, c.logEnd, c.sealEnd)
		}
	}
}

func TestRestoreNeedsAnIdleLogAndEveryBroker(t *testing.T) {
	self := State{Node: "a", At: change.LogPosition{Epoch: 9, Hash: cluster.Hash{1}}, Generation: 1, Brokers: []string{"a", "b"}}
	all := []Peer{{Node: "a", Opened: true, At: self.At}, {Node: "b", Opened: true}}
	for name, c := range map[string]struct {
		log  LogView
		all  []Peer
		want Action
	}{
		"unwatched log": {LogView{}, all, WatchLog},
		"idle log":      {LogView{Asked: WatchLog}, all, Reseed},
		"log in use":    {LogView{Asked: WatchLog, InUse: true}, all, Halt},
		"silent broker": {LogView{Asked: WatchLog}, all[:1], Wait},
		"later log":     {LogView{Newest: 2}, all, OpenLog},
	} {
		if got := Restore(self, c.log, c.all); got.Action != c.want {
			t.Errorf("%s: step = %+v, want action %d", name, got, c.want)
		}
	}
}
