package replica

import (
	"io"
	"log/slog"
	"net"
	"net/netip"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/relay"
)

func TestDataDirectoryBelongsToOneShard(t *testing.T) {
	for _, shard := range []int{0, 2} {
		dir := t.TempDir()
		if _, err := openMetadata(dir, "c", "a", shard, slog.Default()); err != nil {
			t.Fatal(err)
		}
		if _, err := openMetadata(dir, "c", "a", shard, slog.Default()); err != nil {
			t.Errorf("reopen shard %d: %v", shard, err)
		}
		if _, err := openMetadata(dir, "c", "a", 1, slog.Default()); err == nil || !strings.Contains(err.Error(), "not shard 1") {
			t.Errorf("opening the directory of shard %d as shard 1 returned %v", shard, err)
		}
	}
}

func TestLogNamesAreValidAndDistinct(t *testing.T) {
	long, seen := strings.Repeat("x", 63), map[string]bool{}
	for _, cluster := range []string{"c", "c-shard1", long + "a", long + "b"} {
		for _, shard := range []int{0, 1, 65535} {
			name := (&Options{Cluster: cluster, Shard: shard}).logName()
			if seen[name] || !regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`).MatchString(name) || shard == 0 && name != cluster {
				t.Errorf("shard %d of cluster %s has the log name %q", shard, cluster, name)
			}
			seen[name] = true
		}
	}
}

// gossipingReplica returns a Replica that gossips and follows the shards' primaries, but opens no log.
func gossipingReplica(t *testing.T, name string, shard int, seeds ...*Replica) *Replica {
	t.Helper()
	loopback := netip.MustParseAddrPort("127.0.0.1:0")
	o := Options{
		Cluster: "c", Node: name, Shard: shard, Dir: t.TempDir(), DatabaseURL: "postgres://unused", GossipAddr: loopback, RelayAddr: loopback,
		Logger: slog.New(slog.DiscardHandler),
	}
	for _, seed := range seeds {
		o.Join = append(o.Join, seed.members.gossip.Self().Address.String())
	}
	r, err := New(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	var watcher sync.WaitGroup
	watcher.Go(func() { r.shards.watch(t.Context(), r.members.gossip) })
	t.Cleanup(func() {
		watcher.Wait()
		r.relay.close()
		_ = r.members.gossip.Close()
	})
	return r
}

// promote announces r as a primary. It greets each connection from another shard with its name.
func promote(t *testing.T, r *Replica, epoch uint32) {
	t.Helper()
	receiver, err := relay.NewReceiver(relay.ReceiverOptions{TLS: r.id.Server(), Logger: r.logger})
	if err != nil {
		t.Fatal(err)
	}
	ln, err := receiver.Listen(ShardListener)
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	running.Go(func() {
		_ = receiver.Serve(t.Context(), r.relay.inbound.Listener(nil))
		_ = ln.Close()
	})
	running.Go(func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			_, _ = io.WriteString(c, r.opts.Node)
		}
	})
	t.Cleanup(running.Wait)
	r.members.setLeading(epoch)
}

func awaitNodes(t *testing.T, r *Replica, want int) {
	t.Helper()
	for timeout := time.After(time.Minute); ; {
		members, changed := r.members.gossip.WatchAll()
		if len(members) == want {
			return
		}
		select {
		case <-changed:
		case <-timeout:
			t.Fatalf("%s found %d nodes, want %d", r.opts.Node, len(members), want)
		}
	}
}

func TestDialShardFollowsThePrimary(t *testing.T) {
	home := gossipingReplica(t, "a0", 0)
	a, b := gossipingReplica(t, "a1", 1, home), gossipingReplica(t, "b1", 1, home)
	awaitNodes(t, home, 3)
	dial := func(want string) net.Conn {
		t.Helper()
		conn, err := home.DialShard(t.Context(), 1)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		got := make([]byte, len(want))
		if _, err := io.ReadFull(conn, got); err != nil || string(got) != want {
			t.Fatalf("connected to %q (error %v), want %s", got, err, want)
		}
		return conn
	}
	promote(t, a, 1)
	old := dial("a1")

	// Node a1 keeps its connections open and still claims to be the primary, as a frozen node would.
	b.members.announceFault("no contact with a primary")
	promoted := time.Now()
	promote(t, b, 2)
	if _, err := old.Read(make([]byte, 1)); err == nil || strings.Contains(err.Error(), "timeout") {
		t.Fatalf("the connection to the replaced primary was not closed: %v", err)
	}
	dial("b1")
	t.Logf("reached the new primary %v after its promotion", time.Since(promoted))

	if got := home.Shards(); len(got) != 2 || got[0].Primary != "" || got[1].Primary != "b1" || len(got[1].Nodes) != 2 {
		t.Errorf("Shards returned %+v", got)
	}
	if p, alive := home.members.primary(), home.members.alive(); p.Node != "" || len(alive) != 1 {
		t.Errorf("shard 0 has the primary %q and the nodes %v, want no primary and only a0", p.Node, alive)
	}
}

func TestNoShardListsARemovedBroker(t *testing.T) {
	home := gossipingReplica(t, "a0", 0)
	a, d := gossipingReplica(t, "a1", 1, home), gossipingReplica(t, "d1", 1, home)
	awaitNodes(t, home, 3)
	awaitNodes(t, a, 3)
	if err := a.members.saveRoster(a.members.removal("d1")); err != nil {
		t.Fatal(err)
	}
	if got := a.Shards()[1].Nodes; len(got) != 1 {
		t.Errorf("the broker's own shard lists %+v, want only a1", got)
	}

	a.members.announceRemovals()
	if err := d.members.gossip.Leave(); err != nil {
		t.Log(err) // the others then notice its silence
	}
	for timeout := time.After(time.Minute); ; {
		_, changed := home.members.gossip.WatchAll()
		got := home.Shards()[1].Nodes
		if len(got) == 1 && got[0].Node == "a1" {
			return
		}
		select {
		case <-changed:
		case <-timeout:
			t.Fatalf("the other shard lists %+v, want only a1", got)
		}
	}
}
