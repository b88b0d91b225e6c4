package admin_test

import (
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/natsserver"
	"github.com/leasemq/broker/configs"
)

// startPrimary starts a cluster, and returns its primary.
func startPrimary(t *testing.T) *fullNode {
	addrs := clustertest.FreeAddresses(t, 6)
	var nodes []*broker.Node
	for i, name := range []string{"a", "b", "c"} {
		n, err := broker.Run(t.Context(), broker.WithClustering(natsserver.Start), broker.Data(t.TempDir()), broker.WithLogger(slog.New(slog.DiscardHandler)),
			broker.Edit(func(c *configs.Config) {
				c.Node.Name, c.Cluster.Witness = name, name == "c"
				c.Cluster.GossipListen, c.Cluster.Listen, c.Cluster.Join = addrs[i], addrs[3+i], addrs[:3]
				c.Cluster.Lease = 8 * time.Second // a busy machine must not cause a failover
			}))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = n.Close() })
		nodes = append(nodes, n)
	}
	for range 1200 {
		for _, n := range nodes {
			base := "http://" + n.Addr("admin")
			if res, err := new(http.Client).Get(base + "/primaryz"); err == nil && res.Body.Close() == nil && res.StatusCode == http.StatusOK {
				return &fullNode{node: node{t: t, base: base}}
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
	t.Fatal("the cluster has no primary")
	return nil
}

func TestApplyReplacesTheEntriesFromFiles(t *testing.T) {
	t.Parallel()
	const key = `{"files":[{"kind":"access_key","path":"broker.yaml","entries":{"app":{"secret":"hunter2"}}}]}`
	startBroker(t).do(400, "POST definitions/apply "+key, "broker reload")

	n := startPrimary(t)
	n.do(400, "POST definitions/apply {}", "files is required")
	n.do(400, "POST definitions/apply "+strings.Replace(key, "access_key", "disabled", 1))
	n.do(400, "POST definitions/apply "+strings.Replace(key, "hunter2", "", 1), "invalid secret")
	n.do(409, "POST definitions/apply "+key, "would_discard")
	n.do(409, `POST definitions/apply {"files":[{"kind":"permission","path":"","entries":{}}]}`, "would_discard")
	if body := n.do(200, "POST definitions/apply?discard=true "+key, "add access key app", `"admin_login":{"user":"broker-admin"`); strings.Contains(body, "hunter2") {
		t.Errorf("the response reveals the secret: %s", body)
	}
	n.do(200, "POST definitions/apply "+key, `"changes":[]`)
	n.do(200, `POST definitions/apply {"files":[]}`, "remove access key app")
	n.do(200, "GET access-keys", `"access_keys":[]`)
}
