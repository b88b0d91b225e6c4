package gossip

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// testTimeout bounds each wait. It is generous because the machine may be busy.
const testTimeout = time.Minute

// options returns the options for a loopback node with fast failure detection.
func options(name string, seeds ...string) Options {
	return Options{
		ID: "id-" + name, Cluster: "test", Fast: true, Logger: slog.New(slog.DiscardHandler),
		Node:  Node{Name: name, LogAddr: "127.0.0.1:1", Roles: []string{RoleLog}},
		Bind:  netip.MustParseAddrPort("127.0.0.1:0"),
		Seeds: seeds,
	}
}

func start(t *testing.T, o Options) *Gossip {
	t.Helper()
	g, err := Start(o)
	if err != nil {
		t.Fatalf("start %s: %v", o.ID, err)
	}
	t.Cleanup(func() {
		if err := g.Close(); err != nil {
			t.Errorf("close %s: %v", o.ID, err)
		}
	})
	return g
}

// address returns g's gossip address.
func address(g *Gossip) string { return g.Self().Address.String() }

// startThree starts nodes a, b and c, with a as the seed.
func startThree(t *testing.T) []*Gossip {
	t.Helper()
	a := start(t, options("a"))
	all := []*Gossip{a, start(t, options("b", address(a))), start(t, options("c", address(a)))}
	for _, g := range all {
		await(t, g, "three members alive", func(ms []Member) bool { return alive(ms) == 3 })
	}
	return all
}

func alive(members []Member) (n int) {
	for _, m := range members {
		if m.State == Alive {
			n++
		}
	}
	return n
}

// await waits until g's member list satisfies ok.
func await(t *testing.T, g *Gossip, what string, ok func([]Member) bool) {
	t.Helper()
	end := time.After(testTimeout)
	for {
		members, changed := g.Watch()
		if ok(members) {
			return
		}
		select {
		case <-changed:
		case <-end:
			t.Fatalf("%s does not see %s; members: %+v", g.o.ID, what, members)
		}
	}
}

// member finds a member by its id.
func member(members []Member, id string) Member {
	i := slices.IndexFunc(members, func(m Member) bool { return m.ID == id })
	if i < 0 {
		return Member{}
	}
	return members[i]
}

// awaitState waits until g believes that id is in state s.
func awaitState(t *testing.T, g *Gossip, id string, s State) {
	t.Helper()
	await(t, g, fmt.Sprintf("%s %v", id, s), func(ms []Member) bool { return member(ms, id).State == s })
}

func TestThreeNodesFindEachOther(t *testing.T) {
	all := startThree(t)
	want := []Member{all[0].Self(), all[1].Self(), all[2].Self()}
	if got := []string{want[0].ID, want[1].ID, want[2].ID}; !slices.IsSorted(got) {
		t.Fatalf("test setup: node IDs %v must be sorted", got)
	}
	for _, g := range all {
		if diff := cmp.Diff(want, g.Members(), cmpopts.IgnoreFields(Member{}, "Since"), cmpopts.EquateComparable(netip.AddrPort{})); diff != "" {
			t.Errorf("members as %s sees them (-want +got):\n%s", g.o.ID, diff)
		}
	}
}

func TestJoinRetriesUntilSeedStarts(t *testing.T) {
	a := start(t, options("a"))
	seed := address(a)
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	b := start(t, options("b", "localhost:"+seed[strings.LastIndex(seed, ":")+1:]))
	if n, err := b.joinOnce(); n != 0 || err == nil {
		t.Fatalf("joining through a stopped seed reached %d nodes with error %v, want no nodes and an error", n, err)
	}
	o := options("a")
	o.Bind = netip.MustParseAddrPort(seed)
	a = start(t, o)
	awaitState(t, a, "id-b", Alive)
	awaitState(t, b, "id-a", Alive)
}

// A node with the wrong key or cluster name cannot join. To show that the seed is not at fault, the test then has a
// correctly configured node join through the same seed.
func TestUnauthorizedNodesCannotJoin(t *testing.T) {
	key, other := bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32)
	for name, c := range map[string]func(o *Options){
		"another key":     func(o *Options) { o.Keys = [][]byte{other} },
		"no key":          func(o *Options) { o.Keys = nil },
		"another cluster": func(o *Options) { o.Cluster = "other" },
	} {
		t.Run(name, func(t *testing.T) {
			o := options("a")
			o.Keys = [][]byte{key}
			a := start(t, o)
			o = options("x", address(a))
			o.Keys = [][]byte{key}
			c(&o)
			x := start(t, o)
			if n, err := x.joinOnce(); n != 0 || err == nil {
				t.Errorf("an unauthorized node joined through %d seeds and got error %v; want 0 seeds and an error", n, err)
			}
			o = options("b", address(a))
			o.Keys = [][]byte{key}
			start(t, o)
			awaitState(t, a, "id-b", Alive)
			if ms := a.Members(); len(ms) != 2 {
				t.Errorf("the cluster sees %+v, want a and b", ms)
			}
			if ms := x.Members(); len(ms) != 1 {
				t.Errorf("the unauthorized node sees %+v, want only itself", ms)
			}
		})
	}
}

func TestKilledNodeIsMarkedDead(t *testing.T) {
	all := startThree(t)
	if err := all[2].Close(); err != nil {
		t.Fatal(err)
	}
	for _, g := range all[:2] {
		await(t, g, "id-c gone", func(ms []Member) bool { return member(ms, "id-c").State != Alive })
		if m := member(g.Members(), "id-c"); m.State != Dead || m.Node.Name != "c" {
			t.Errorf("%s sees %+v, want c dead", g.o.ID, m)
		}
	}
	o := options("c", address(all[0]))
	o.Bind = all[2].Self().Address
	c := start(t, o)
	awaitState(t, all[0], "id-c", Alive)
	awaitState(t, all[1], "id-c", Alive)
	awaitState(t, c, "id-b", Alive)
}

func TestLeavingNodeIsMarkedLeft(t *testing.T) {
	all := startThree(t)
	if err := all[2].Leave(); err != nil {
		t.Log(err) // not a failure, as long as the other nodes see c leave
	}
	if err := errors.Join(all[2].Leave(), all[2].Close()); err != nil {
		t.Errorf("leave and close again: %v", err)
	}
	for _, g := range all[:2] {
		await(t, g, "id-c gone", func(ms []Member) bool { return member(ms, "id-c").State != Alive })
		if m := member(g.Members(), "id-c"); m.State != Left {
			t.Errorf("%s sees %+v, want state Left", g.o.ID, m)
		}
	}
	c := start(t, options("c", address(all[0]))) // c rejoins on a different port
	awaitState(t, all[0], "id-c", Alive)
	awaitState(t, all[1], "id-c", Alive)
	if got := member(all[1].Members(), "id-c"); got.Address != c.Self().Address || got.Node.Leaving {
		t.Errorf("c came back as %+v, want it at %s", got, address(c))
	}
}

func TestDeadNodeRejoinsFromNewAddress(t *testing.T) {
	t.Parallel()
	all := startThree(t)
	if err := all[2].Close(); err != nil {
		t.Fatal(err)
	}
	c := start(t, options("c", address(all[0])))
	for _, g := range all[:2] {
		await(t, g, "c at its new address", func(ms []Member) bool {
			m := member(ms, "id-c")
			return m.State == Alive && m.Address == c.Self().Address
		})
	}
}

func TestMetadataPropagates(t *testing.T) {
	all := startThree(t)
	for i := range 5 {
		if err := all[1].Update(func(n *Node) { n.Applied, n.Clients = uint64(i+1), map[string]string{"sqs": "h:1"} }); err != nil {
			t.Fatal(err)
		}
	}
	for _, g := range all {
		await(t, g, "the latest metadata of b", func(ms []Member) bool {
			n := member(ms, "id-b").Node
			return n.Applied == 5 && maps.Equal(n.Clients, map[string]string{"sqs": "h:1"}) && n.Name == "b"
		})
	}
	before := all[1].Self().Node
	for what, edit := range map[string]func(*Node){
		"too many bytes": func(n *Node) { n.Version = strings.Repeat("v", MaxNodeBytes) },
		"a bad name":     func(n *Node) { n.Name = "b b" },
	} {
		if err := all[1].Update(edit); err == nil {
			t.Errorf("metadata with %s was accepted", what)
		}
	}
	if diff := cmp.Diff(before, all[1].Self().Node); diff != "" {
		t.Errorf("a rejected update changed the metadata:\n%s", diff)
	}
	all[0].Members()[0].Node.Roles[0] = "x"
	if got := all[0].Members()[0].Node.Roles[0]; got != RoleLog {
		t.Errorf("a caller changed a role to %q: Members did not return a copy", got)
	}
}

func TestDuplicateIDIsAConflict(t *testing.T) {
	t.Parallel()
	a := start(t, options("a"))
	o := options("b", address(a))
	o.ID = "id-a"
	b := start(t, o)
	for _, g := range []*Gossip{a, b} {
		await(t, g, "a conflict of ids", func([]Member) bool { return errors.Is(g.Conflict(), ErrConflict) })
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(testTimeout); a.Conflict() != nil; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the conflict did not expire: %v", a.Conflict())
		}
	}
}

func TestDuplicateNameIsAConflict(t *testing.T) {
	a := start(t, options("a"))
	o := options("a", address(a))
	o.ID = "id-b"
	b := start(t, o)
	for _, g := range []*Gossip{a, b} {
		await(t, g, "a conflict of names", func([]Member) bool { return errors.Is(g.Conflict(), ErrConflict) })
	}
	if err := b.Update(func(n *Node) { n.Name = "b" }); err != nil {
		t.Fatal(err)
	}
	for _, g := range []*Gossip{a, b} {
		await(t, g, "no conflict of names", func([]Member) bool { return g.Conflict() == nil })
	}
}

func TestKeyRotation(t *testing.T) {
	first, second := bytes.Repeat([]byte{1}, 16), bytes.Repeat([]byte{2}, 32)
	withKeys := func(o Options, keys ...[]byte) *Gossip {
		o.Keys = keys
		return start(t, o)
	}
	a := withKeys(options("a"), first, second)
	b := withKeys(options("b", address(a)), second, first)
	awaitState(t, a, "id-b", Alive)
	awaitState(t, b, "id-a", Alive)

	rotated := withKeys(options("c"), second)
	if n, err := withKeys(options("d", address(rotated)), first, second).joinOnce(); n != 0 || err == nil {
		t.Errorf("a node that uses a retired key reached %d seeds with error %v; want none and an error", n, err)
	}
}

func TestGarbagePacketsAreIgnored(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	all := startThree(t)
	// The memberlist library drops packets that do not start with the cluster's label. Add the label to some of the
	// garbage, so that it gets past that check.
	label := append([]byte{244, byte(len("test"))}, "test"...)
	for kind := range 256 {
		garbage := []byte{byte(kind), 0xff, 0xff, 0xff, 0xff}
		for range r.IntN(600) {
			garbage = append(garbage, byte(r.Uint32()))
		}
		for _, packet := range [][]byte{garbage, append(slices.Clone(label), garbage...), garbage[:1], {}} {
			for _, network := range []string{"udp", "tcp"} {
				conn, err := net.Dial(network, address(all[0]))
				if err != nil {
					t.Fatalf("the gossip port is closed after receiving invalid packets: %v", err)
				}
				_, _ = conn.Write(packet)
				_ = conn.Close()
			}
		}
	}
	if err := all[1].Update(func(n *Node) { n.Applied = 7 }); err != nil {
		t.Fatal(err)
	}
	await(t, all[0], "an update sent after the garbage", func(ms []Member) bool { return member(ms, "id-b").Node.Applied == 7 })
	await(t, all[1], "a alive", func(ms []Member) bool { return alive(ms) == 3 })
	if n := len(all[1].Members()); n != 3 {
		t.Errorf("the cluster has %d members after receiving invalid packets, want 3", n)
	}
}

func TestDepartedMembersArePruned(t *testing.T) {
	a := start(t, options("a"))
	for i := range 2 * maxGone {
		m := Member{ID: fmt.Sprintf("gone-%03d", i), State: Alive, Since: time.Now()}
		a.markAlive(m)
		if _, ok := a.markGone(m.ID); !ok {
			t.Fatalf("markGone(%s) = false, want true for a live member", m.ID)
		}
	}
	members := a.Members()
	if len(members) != maxGone+1 {
		t.Errorf("the node remembers %d members, want itself plus %d departed members", len(members), maxGone)
	}
	if last := fmt.Sprintf("gone-%03d", 2*maxGone-1); member(members, last).State != Dead {
		t.Errorf("%s, the most recently departed member, was pruned", last)
	}
}

// bootstrapped is the result of one Bootstrap call.
type bootstrapped struct {
	members []string
	err     error
}

// bootstrap calls Bootstrap concurrently on each of gs.
func bootstrap(ctx context.Context, n int, gs ...*Gossip) <-chan bootstrapped {
	out := make(chan bootstrapped, len(gs))
	for _, g := range gs {
		go func() {
			members, err := g.Bootstrap(ctx, n)
			out <- bootstrapped{members, err}
		}()
	}
	return out
}

func TestBootstrapWaitsForAll(t *testing.T) {
	a := start(t, options("a"))
	b := start(t, options("b", address(a)))
	standby := options("s", address(a))
	standby.Node.Roles = nil
	s := start(t, standby)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	out := bootstrap(ctx, 3, a, b)
	for _, g := range []*Gossip{a, b, s} {
		await(t, g, "two nodes waiting in Bootstrap", func(ms []Member) bool {
			return alive(ms) == 3 && member(ms, "id-a").Node.Expect == 3 && member(ms, "id-b").Node.Expect == 3
		})
	}
	select {
	case got := <-out:
		t.Fatalf("Bootstrap returned with two of three members: %+v, error %v", got.members, got.err)
	default:
	}
	c := start(t, options("c", address(a)))
	all := []bootstrapped{<-bootstrap(ctx, 3, c), <-out, <-out}
	for _, got := range all {
		if got.err != nil {
			t.Fatal(got.err)
		}
		if want := []string{"a", "b", "c"}; !slices.Equal(got.members, want) {
			t.Errorf("Bootstrap returned members %v, want %v", got.members, want)
		}
	}
}

func TestBootstrapCancellation(t *testing.T) {
	a := start(t, options("a"))
	ctx, cancel := context.WithCancel(t.Context())
	out := bootstrap(ctx, 3, a)
	cancel()
	if got := <-out; !errors.Is(got.err, context.Canceled) {
		t.Errorf("canceled Bootstrap returned %v, want context.Canceled", got.err)
	}
	if _, err := a.Bootstrap(t.Context(), 0); err == nil {
		t.Error("Bootstrap accepted zero members")
	}
	out = bootstrap(t.Context(), 3, a)
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	if got := <-out; !errors.Is(got.err, ErrClosed) {
		t.Errorf("Bootstrap on a closed Gossip returned %v, want ErrClosed", got.err)
	}
}

func TestBootstrapRejectsInconsistentMembers(t *testing.T) {
	for name, c := range map[string]struct {
		edit func(o *Options)
		want string
	}{
		"another number": {func(o *Options) { o.Node.Expect = 3 }, "expects 3 log members, but this node expects 2"},
		"one name twice": {func(o *Options) { o.Node.Name = "a" }, "a is the name of id-a and id-b"},
	} {
		t.Run(name, func(t *testing.T) {
			a := start(t, options("a"))
			o := options("b", address(a))
			c.edit(&o)
			start(t, o)
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			if members, err := a.Bootstrap(ctx, 2); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("bootstrap: %+v, error %v; want %q", members, err, c.want)
			}
		})
	}
}

// seedWarnings receives the log lines about unreachable seeds.
type seedWarnings chan string

func (w seedWarnings) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("cannot reach any gossip seed")) && len(w) == 0 {
		w <- string(line)
	}
	return len(line), nil
}

func TestSeedsAreRetriedBeforeAWarning(t *testing.T) {
	lines := make(seedWarnings, 1)
	o := options("a", "127.0.0.1:1")
	o.Logger = slog.New(slog.NewTextHandler(lines, nil))
	g := start(t, o)
	if line := <-lines; strings.Contains(line, "retry_in="+g.timing.retryMin.String()) {
		t.Errorf("the first attempt logged %q", line)
	}
}
