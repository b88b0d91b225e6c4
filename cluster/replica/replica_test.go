package replica

import (
	"log/slog"
	"reflect"
	"testing"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/recovery"
)

func TestMetadataPersistsAndGuardsTheDirectory(t *testing.T) {
	dir := t.TempDir()
	if err := CheckStandalone(dir); err != nil {
		t.Errorf("CheckStandalone rejected an empty directory: %v", err)
	}
	f, err := openMetadata(dir, "c", "a", 0, slog.Default())
	if err != nil {
		t.Fatal(err)
	}
	before := f.get()
	if err := f.update(func(md *metadata) {
		md.Generation, md.Log = 2, []recovery.LogMember{{Node: "w", LogAddr: "host:1", Witness: true}}
	}); err != nil {
		t.Fatal(err)
	}
	if before.Generation != 1 {
		t.Error("update modified metadata that an earlier call to get had returned")
	}
	if reopened, err := openMetadata(dir, "c", "a", 0, slog.Default()); err != nil || !reflect.DeepEqual(reopened.get(), f.get()) {
		t.Errorf("metadata did not survive reopening (error %v)", err)
	}
	for _, names := range [][2]string{{"c", "b"}, {"other", "a"}} {
		if _, err := openMetadata(dir, names[0], names[1], 0, slog.Default()); err == nil {
			t.Errorf("openMetadata accepted the wrong cluster and node names %v", names)
		}
	}
	if CheckStandalone(dir) == nil {
		t.Error("CheckStandalone accepted a cluster directory")
	}
	if err := f.update(func(md *metadata) { md.Version = metadataVersion + 1 }); err != nil {
		t.Fatal(err)
	}
	if _, err := openMetadata(dir, "c", "a", 0, slog.Default()); err == nil {
		t.Error("openMetadata accepted a file with a newer format version")
	}
}

func TestReseedForgetsTheLeaseHolder(t *testing.T) {
	meta, err := openMetadata(t.TempDir(), "c", "a", 0, slog.Default())
	if err != nil {
		t.Fatal(err)
	}
	m := &membership{meta: meta}
	m.observeEpoch(7, cluster.Epoch{Node: "b"})
	if h := m.leaseHolder(); h.node != "b" || h.epoch != 7 {
		t.Errorf("holder = %+v, want b in epoch 7", h)
	}
	if err := meta.update(func(md *metadata) { md.Generation++ }); err != nil || m.leaseHolder() != (leaseHolder{}) {
		t.Errorf("lease holder in the next generation = %+v (error %v), want none", m.leaseHolder(), err)
	}
}

// A former primary whose disk hangs has not read its successor's epoch record.
func TestLaterEpochFromGossipOverridesTheLeaseHolder(t *testing.T) {
	meta, err := openMetadata(t.TempDir(), "c", "b", 0, slog.Default())
	if err != nil {
		t.Fatal(err)
	}
	m := &membership{meta: meta}
	m.observeEpoch(7, cluster.Epoch{Node: "b"})
	a := gossip.Member{State: gossip.Alive, Node: gossip.Node{Name: "a", Relay: "a:1", PrimaryEpoch: 8}}
	b := gossip.Member{State: gossip.Alive, Node: gossip.Node{Name: "b", Relay: "b:1"}}
	for _, members := range [][]gossip.Member{{a, b}, {b, a}} {
		if p := m.primaryAmong(members); p.Node != "a" || p.Epoch != 8 {
			t.Errorf("with %s listed first, the primary is %+v, want a in epoch 8", members[0].Node.Name, p)
		}
	}
}

// A node that returns from a partition spreads its belief that the others are dead.
func TestRestartedStandbyKeepsAPrimaryThatIsDeclaredDead(t *testing.T) {
	meta, err := openMetadata(t.TempDir(), "c", "c", 0, slog.Default())
	if err != nil {
		t.Fatal(err)
	}
	m := &membership{meta: meta}
	member := func(name string, state gossip.State, epoch uint32) gossip.Member {
		n := gossip.Node{Name: name, Relay: name + ":1", PrimaryEpoch: epoch, Generation: meta.get().Generation}
		return gossip.Member{State: state, Node: n}
	}
	check := func(situation, want string, members ...gossip.Member) {
		t.Helper()
		if p := m.primaryAmong(members); p.Node != want {
			t.Errorf("%s: the primary is %q, want %q", situation, p.Node, want)
		}
	}
	dead := member("a", gossip.Dead, 7)
	check("declared dead", "a", dead)
	check("left", "", member("a", gossip.Left, 7))
	check("succeeded", "b", member("b", gossip.Alive, 8), dead)
	if err := meta.update(func(md *metadata) { md.Generation++ }); err != nil {
		t.Fatal(err)
	}
	check("in the next generation", "", dead)
}
