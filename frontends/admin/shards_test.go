package admin_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// shardedAdmin is one admin server per shard, on top of real routers.
type shardedAdmin struct {
	*routertest.Cluster
	nodes   []*node
	clients []*numberedClient // two per shard
	changes []string          // calls to Add and Drain
}

type numberedClient struct {
	fakeClient
	id uint64
}

func (c *numberedClient) ID() uint64 { return c.id }

// shardView implements admin.Shards for one shard of a shardedAdmin.
type shardView struct {
	*shardedAdmin
	shard int
}

func (v shardView) List(context.Context) (adminapi.ShardList, error) {
	return adminapi.ShardList{Shard: v.shard, Shards: []adminapi.Shard{{State: adminapi.ShardActive, Reachable: true, Messages: new(int64)}}}, nil
}

func (v shardView) Add(_ context.Context, shard int) error {
	v.changes = append(v.changes, fmt.Sprint("add ", shard))
	return nil
}

func (v shardView) Drain(_ context.Context, shard int) error {
	v.changes = append(v.changes, fmt.Sprint("drain ", shard))
	return nil
}

func (v shardView) Confirm(ctx context.Context, shard int, apply bool, preview string) (adminapi.ShardConfirmation, error) {
	v.changes = append(v.changes, "confirm "+preview)
	effects, err := v.Shard(v.shard).Router.Confirm(ctx, shard, apply, preview)
	return adminapi.ShardConfirmation{Effects: effects, Preview: router.PreviewID(effects)}, err
}

func (v shardView) Suspended() bool { return v.Shard(v.shard).Router.Suspended() != nil }

func (v shardView) Peers() map[int]bool {
	peers := map[int]bool{}
	for _, l := range v.Shard(v.shard).Router.Links() {
		peers[l.Shard] = l.Reachable
	}
	return peers
}

func (v shardView) Reports(ctx context.Context, names []string) map[int][]core.QueueReport {
	return v.Shard(v.shard).Router.Reports(ctx, names)
}

func (v shardView) Dial(ctx context.Context, shard int) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", strings.TrimPrefix(v.nodes[shard].base, "http://"))
}

func startShards(t *testing.T, n int) *shardedAdmin {
	c := &shardedAdmin{Cluster: routertest.New(t, n)}
	for shard := range n {
		a, b := &numberedClient{id: uint64(1 + shard)}, &numberedClient{id: uint64(101 + shard)}
		c.clients = append(c.clients, a, b)
		c.nodes = append(c.nodes, serve(t, c.Shard(shard).Engine, func(o *admin.Options) {
			o.Shard, o.Shards = shard, shardView{c, shard}
			o.Connections = func() []admin.Conn { return []admin.Conn{a, b} }
		}))
	}
	for from := range n {
		for to := range n {
			c.AwaitLink(from, to, true)
		}
	}
	return c
}

// fill stores messages in one partition of a queue.
func (c *shardedAdmin) fill(t *testing.T, shard int, queue string, messages int) {
	t.Helper()
	if _, err := c.Client(shard).Local().Publish(t.Context(), queue, make([]core.Message, messages), nil); err != nil {
		t.Fatal(err)
	}
}

func TestShardChangesAreValidated(t *testing.T) {
	start(t).wantError(404, "no_cluster", "GET", "/api/v1/shards", "")
	start(t).wantError(404, "no_cluster", "POST", "/api/v1/shards/1/drain", "")
	c := startShards(t, 1)
	n := c.nodes[0]
	n.want(200, "GET", "/api/v1/shards", "", new(adminapi.ShardList))
	n.want(204, "POST", "/api/v1/shards", `{"shard":2}`, nil)
	n.want(204, "POST", "/api/v1/shards/2/drain", "", nil)
	for _, body := range []string{`{}`, `{"shard":-1}`, `{"shard":65536}`} {
		n.wantError(400, "bad_request", "POST", "/api/v1/shards", body)
	}
	n.wantError(400, "bad_request", "POST", "/api/v1/shards/x/drain", "")
	if want := []string{"add 2", "drain 2"}; !slices.Equal(c.changes, want) {
		t.Errorf("changes = %q, want %q", c.changes, want)
	}
}

func TestSuspendedShardReportsPartialCountsUntilItIsConfirmed(t *testing.T) {
	c := startShards(t, 2)
	c.nodes[0].create("q", `"shards":[1]`)
	c.Stop(1)
	c.Shard(1).Generation++ // after a reseed, a shard waits until another one has checked it
	c.Stop(0)
	c.Start(1)
	n := serve(t, c.Shard(1).Engine, func(o *admin.Options) { o.Shard, o.Shards = 1, shardView{c, 1} })
	query := ""
	for _, step := range []struct {
		method    string
		suspended bool
	}{{"GET", true}, {"POST", true}, {"POST", false}} {
		var q adminapi.Queue
		var out adminapi.ShardConfirmation
		n.want(200, "GET", "/api/v1/queues/q", "", &q)
		n.want(200, step.method, "/api/v1/shards/1/resume"+query, "", &out)
		query = "?preview=" + out.Preview
		if q.Stats.Partial != step.suspended || (len(out.Effects) > 0) != step.suspended {
			t.Errorf("%+v: got partial = %v and the effects %q", step, q.Stats.Partial, out.Effects)
		}
	}
	if c.changes[1] == "confirm " {
		t.Error("the confirmation did not carry the ID of its preview")
	}
}

func TestCountsCoverAllShardsOrAreMarkedPartial(t *testing.T) {
	c := startShards(t, 3)
	c.nodes[1].create("home", "")
	c.nodes[1].create("pinned", `"shards":[2]`)
	if q := c.nodes[1].create("spread", `"shards":"all"`); q.Placement == nil || !slices.Equal(q.Placement.Partitions, []int{0, 1, 2}) {
		t.Fatalf("placement = %+v, want all three shards", q.Placement)
	}
	c.fill(t, 0, "home", 4)
	c.fill(t, 2, "pinned", 5)
	for shard := range 3 {
		c.fill(t, shard, "spread", 2)
	}
	check := func(n *node, wantQueues, wantOverview string) {
		t.Helper()
		var list adminapi.QueueList
		n.want(200, "GET", "/api/v1/queues", "", &list)
		got := ""
		for _, q := range list.Queues {
			got += fmt.Sprintf("%s:%d/%d/%v ", q.Name, q.Stats.Ready, q.Stats.Published, q.Stats.Partial)
		}
		if got != wantQueues {
			t.Errorf("queues = %q, want %q", got, wantQueues)
		}
		var o adminapi.Overview
		n.want(200, "GET", "/api/v1/overview?limit=2", "", &o)
		if got = fmt.Sprintln(o.Queues, o.Messages, o.Largest[0].Name, o.Largest[1].Name, o.Others, o.Partial); got != wantOverview+"\n" {
			t.Errorf("overview = %q, want %q", got, wantOverview)
		}
	}
	for _, n := range c.nodes {
		check(n, "home:4/4/false pinned:5/5/false spread:6/6/false ", "3 15 spread pinned 4 false")
	}
	c.Network.Pause(1, 2)
	c.AwaitLink(1, 2, false)
	check(c.nodes[1], "home:4/4/false pinned:0/0/true spread:4/4/true ", "3 8 home spread 0 true")
}

func TestQueueHasCountsForEachReachablePartition(t *testing.T) {
	c := startShards(t, 3)
	c.nodes[0].create("q", `"shards":"all"`)
	c.fill(t, 1, "q", 1)
	c.fill(t, 2, "q", 5)
	local := c.Client(2).Local()
	_, sendErr := local.Publish(t.Context(), "q", []core.Message{{Delay: 10 * time.Minute}}, nil)
	_, err := local.Receive(t.Context(), "q", core.ReceiveOptions{Max: 2, Visibility: time.Hour}, nil)
	if err := errors.Join(sendErr, err); err != nil {
		t.Fatal(err)
	}
	await := func(want ...adminapi.PartitionCounts) {
		t.Helper()
		for began := time.Now(); ; time.Sleep(2 * time.Millisecond) { // a busy machine can make a shard stall
			var q adminapi.Queue
			c.nodes[1].want(200, "GET", "/api/v1/queues/q", "", &q)
			if slices.Equal(q.Placement.Counts, want) {
				return
			}
			if time.Since(began) > time.Minute {
				t.Fatalf("counts = %+v, want %+v", q.Placement.Counts, want)
			}
		}
	}
	all := []adminapi.PartitionCounts{{}, {Shard: 1, Messages: 1, Ready: 1}, {Shard: 2, Messages: 6, Ready: 3, InFlight: 2, Delayed: 1}}
	await(all...)
	c.Network.Cut(1, 0)
	await(all[1:]...)
}

func TestQueueMetricsOfShardsCanBeSummed(t *testing.T) {
	c := startShards(t, 2)
	c.nodes[0].create("home", "")
	c.nodes[0].create("spread", `"shards":"all"`)
	c.fill(t, 0, "spread", 2)
	c.fill(t, 1, "spread", 3)
	for shard, want := range []string{`{queue="spread",state="ready"} 2`, `{queue="spread",shard="1",state="ready"} 3`} {
		_, body := c.nodes[shard].call("GET", "/metrics", "")
		if !strings.Contains(body, "broker_queue_messages"+want) || strings.Contains(body, `queue="home"`) != (shard == 0) {
			t.Errorf("shard %d must report %s, and the queue home only if it has a partition:\n%s", shard, want, body)
		}
	}
	var history adminapi.History[adminapi.NodeSample]
	c.nodes[1].want(200, "GET", "/api/v1/history", "", &history)
	if history.Shard == nil || *history.Shard != 1 {
		t.Errorf("the history of shard 1 is not labeled: %+v", history)
	}
}

func TestConnectionsOfAllShardsAreManagedFromOne(t *testing.T) {
	c := startShards(t, 3)
	n, got := c.nodes[1], ""
	for after, more := "", true; more; more = after != "" {
		var page adminapi.ConnectionList
		n.want(200, "GET", fmt.Sprint("/api/v1/connections?limit=4&after=", after), "", &page)
		for _, conn := range page.Connections {
			got += fmt.Sprintf("%d@%d/%d ", conn.ID, *conn.Shard, page.Total)
		}
		after = page.Next
	}
	if want := "1@0/6 2@1/6 3@2/6 101@0/6 102@1/6 103@2/6 "; got != want {
		t.Errorf("connections = %q, want %q", got, want)
	}
	n.want(200, "GET", "/api/v1/connections/3", "", new(adminapi.Connection))
	n.wantError(404, "no_connection", "DELETE", "/api/v1/connections/9", "")
	n.want(204, "DELETE", "/api/v1/connections/103", "", nil)
	if closed := c.clients[5].closed.Load(); closed != 1 {
		t.Errorf("the connection on shard 2 was closed %d times, want 1", closed)
	}
	var all adminapi.ClosedConnections
	n.want(200, "DELETE", "/api/v1/connections?user=ann", "", &all)
	if all.Closed != 6 {
		t.Errorf("closed %d connections, want 6", all.Closed)
	}

	c.Network.Cut(1, 2)
	c.AwaitLink(1, 2, false)
	var list adminapi.ConnectionList
	n.want(200, "GET", "/api/v1/connections", "", &list)
	if list.Total != 4 || !slices.Equal(list.MissingShards, []int{2}) {
		t.Errorf("list = %+v, want 4 connections and shard 2 missing", list)
	}
	n.wantError(503, "shard_unavailable", "DELETE", "/api/v1/connections?user=ann", "")
	n.wantError(503, "shard_unavailable", "GET", "/api/v1/connections/3", "")
}

func TestReadinessListsUnreachableShardsButIgnoresThem(t *testing.T) {
	c := startShards(t, 3)
	await := func(want string) {
		t.Helper()
		for began := time.Now(); ; time.Sleep(2 * time.Millisecond) {
			status, body := c.nodes[1].call("GET", "/readyz?verbose", "")
			if status != 200 || time.Since(began) > time.Minute {
				t.Fatalf("got status %d and %q, want 200 and %q", status, body, want)
			}
			if strings.Contains(body, want) {
				return
			}
		}
	}
	await("[+] shards: all reachable\n")
	c.Network.Cut(1, 0)
	c.Network.Cut(1, 2)
	await("[+] shards: cannot reach shard 0, shard 2; this does not affect readiness\n")
	if _, body := c.nodes[1].call("GET", "/readyz", ""); body != "ok\n" {
		t.Errorf("without verbose: got %q, want only ok", body)
	}
	if _, body := start(t).call("GET", "/readyz?verbose", ""); strings.Contains(body, "shard") {
		t.Errorf("a standalone node mentions shards: %q", body)
	}
}
