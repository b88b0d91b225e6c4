package node_test

import (
	"context"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/clustertest"
	"github.com/leasemq/broker/internal/testing/tier"
)

// startNATS starts an external three-server NATS cluster and returns its URLs.
func startNATS(t *testing.T, synced bool) string {
	t.Helper()
	skipIfShort(t)
	addr := clustertest.FreeAddresses(t, 6)
	clients, routes := addr[:3], addr[3:]
	var all []*url.URL
	for _, r := range routes {
		all = append(all, &url.URL{Scheme: "nats-route", Host: r})
	}
	for i := range clients {
		system := server.NewAccount("$SYS")
		at, cluster := mustURL(t, clients[i]), mustURL(t, routes[i])
		s, err := server.NewServer(&server.Options{
			ServerName: "n" + string(rune('1'+i)), Host: at.Hostname(), Port: portOf(t, at), NoSigs: true, NoLog: true,
			JetStream: true, StoreDir: t.TempDir(), SyncAlways: synced, MaxPayload: 8 << 20, JetStreamMaxStore: 1 << 30,
			Cluster: server.ClusterOpts{Name: "nats", Host: cluster.Hostname(), Port: portOf(t, cluster)}, Routes: all,
			Accounts: []*server.Account{system}, SystemAccount: system.Name,
			Users: []*server.User{{Username: "broker", Password: "secret"}, {Username: "system", Password: "secret", Account: system}},
		})
		if err != nil {
			t.Fatal(err)
		}
		go s.Start()
		t.Cleanup(func() {
			s.Shutdown()
			s.WaitForShutdown()
		})
	}
	return "nats://" + strings.Join(clients, ",nats://")
}

func mustURL(t *testing.T, address string) *url.URL {
	t.Helper()
	u, err := url.Parse("nats://" + address)
	if err != nil {
		t.Fatal(err)
	}
	return u
}

func portOf(t *testing.T, u *url.URL) int {
	t.Helper()
	n := 0
	for _, c := range u.Port() {
		n = 10*n + int(c-'0')
	}
	return n
}

// userFile writes a file for cluster.nats_user_file and returns its path.
func userFile(t *testing.T, user string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "user")
	if err := os.WriteFile(path, []byte(user+":secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestFailoverWithExternalNATS(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := &testCluster{
		t: t, dir: t.TempDir(), gossip: clustertest.FreeAddresses(t, 2), log: clustertest.FreeAddresses(t, 2), nodes: make([]*broker.Node, 2),
		nats: startNATS(t, true), natsUser: userFile(t, "broker"), natsSystem: userFile(t, "system"),
	}
	for i := range c.nodes {
		c.start(i)
	}
	t.Cleanup(func() {
		for i := range c.nodes {
			c.stop(i)
		}
	})
	first := c.primary()
	c.send(1-first, "one")
	c.polled = first
	c.await("a log verified as synced", func(st status.Cluster) bool {
		return st.Log.Durability == "synced" && st.Log.Leader != "" && st.Nodes[1-first].Role == "standby"
	})
	c.expectRefusal(1-first, t.TempDir(), "is already running")
	c.stop(first)
	c.expectMessages(1-first, "one")
}

func TestShardsShareExternalNATS(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	urls, user, gossip := startNATS(t, true), userFile(t, "broker"), clustertest.FreeAddresses(t, 2)
	var shards []*testCluster
	for shard, name := range []string{"a0", "a1"} {
		node, err := broker.Run(t.Context(), broker.Data(t.TempDir()), broker.WithLogger(slog.New(slog.DiscardHandler)),
			broker.Edit(func(s *configs.Config) {
				s.Node.Name, s.Cluster.Shard, s.Cluster.GossipListen, s.Cluster.Join = name, shard, gossip[shard], gossip
				s.Cluster.NATS, s.Cluster.NATSUserFile, s.Cluster.LogSize = urls, user, 64<<20
			}))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = node.Close() })
		shards = append(shards, &testCluster{t: t, nodes: []*broker.Node{node}})
	}
	for _, c := range shards {
		c.await("each broker to be the only node and the primary of its shard", func(st status.Cluster) bool {
			return st.Shards == 2 && len(st.Nodes) == 1 && st.Primary == st.Node
		})
	}
}

// The external NATS servers are configured to acknowledge writes before fsync. That could lose messages, so the node
// must stop with an error.
func TestUnsyncedLogIsRefused(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	at, urls, user, system := clustertest.FreeAddresses(t, 2), startNATS(t, false), userFile(t, "broker"), userFile(t, "system")
	node, err := broker.Run(context.Background(), broker.Data(t.TempDir()), broker.WithLogger(slog.New(slog.DiscardHandler)),
		broker.Edit(func(s *configs.Config) {
			s.Node.Name, s.Cluster.GossipListen, s.Cluster.Join = "a", at[0], at
			s.Cluster.NATS, s.Cluster.NATSUserFile, s.Cluster.NATSSystemUserFile = urls, user, system
			s.Cluster.LogSize = 64 << 20
		}))
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- node.Wait() }()
	select {
	case err := <-ended:
		if err == nil || !strings.Contains(err.Error(), "do not fsync every write") {
			t.Errorf("Wait = %v, want an error about fsync", err)
		}
	case <-time.After(time.Minute):
		t.Error("the node kept running although the NATS servers do not fsync every write")
		_ = node.Close()
	}
}
