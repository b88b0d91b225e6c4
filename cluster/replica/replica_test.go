package replica

import (
	"errors"
	"log/slog"
	"reflect"
	"testing"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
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
		md.Generation, md.Log = 2, []logMember{{Node: "w", Route: "host:1", Witness: true}}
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

func peerAt(node string, role peers.Role, seq uint64) peers.Status {
	s := peers.Status{Node: node, Role: role}
	s.SetApplied(change.LogPosition{Generation: 1, Epoch: 1, Seq: seq, Hash: [len(change.LogPosition{}.Hash)]byte{1}})
	return s
}

func TestSnapshotSources(t *testing.T) {
	all := []peers.Status{
		peerAt("halted", peers.RoleStarting, 9), peerAt("behind the log", peers.RoleStandby, 1), peerAt("b", peers.RoleStandby, 2),
		peerAt("primary", peers.RolePrimary, 3), peerAt("c", peers.RoleStandby, 5),
		{Node: "empty", Role: peers.RoleStandby},
	}
	var got []string
	for _, s := range snapshotSources(all, 1, 3) {
		got = append(got, s.Node)
	}
	if want := []string{"primary", "c", "b"}; !reflect.DeepEqual(got, want) {
		t.Errorf("sources = %q, want %q", got, want)
	}
}

func TestReseedPreconditions(t *testing.T) {
	witness := peers.Status{Node: "w", Role: peers.RoleWitness}
	for name, c := range map[string]struct {
		other   peers.Status
		confirm string
		want    error
	}{
		"older peer":               {peerAt("b", peers.RoleStarting, 4), "a", nil},
		"newer peer":               {peerAt("b", peers.RoleStarting, 6), "a", ErrState},
		"peer follows the log":     {peerAt("b", peers.RoleStandby, 4), "a", ErrState},
		"absent peer, unconfirmed": {witness, "a", core.ErrInvalidArgument},
		"absent peer, confirmed":   {witness, "a without b", nil},
	} {
		all := []peers.Status{peerAt("a", peers.RoleStarting, 5), c.other}
		if err := checkReseed("a", c.confirm, []string{"a", "b"}, all); !errors.Is(err, c.want) {
			t.Errorf("%s: error = %v, want %v", name, err, c.want)
		}
	}
}
