package admin_test

import (
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// queueNames collects a list of queues in pages of two.
func queueNames(get func(path string, out any), query string) string {
	var names []string
	for after, more := "", true; more; more = after != "" {
		var page adminapi.QueueList
		get("/api/v1/queues?limit=2&"+query+"&after="+url.QueryEscape(after), &page)
		for _, q := range page.Queues {
			names = append(names, q.Name)
		}
		after = page.Next
	}
	return strings.Join(names, " ")
}

func TestQueuesAreSortedAndSearchedAcrossPages(t *testing.T) {
	monitor(t, admin.Options{}, func(t *testing.T, m monitored) {
		m.send("busy", 2, 0)
		time.Sleep(time.Second)
		m.send("old", 1, 0)
		time.Sleep(10 * time.Second)
		m.send("a", 0, 0)
		m.send("orders-Dead", 5, 0)
		time.Sleep(time.Second)
		m.send("busy", 20, 19) // never empty, so its stored lower bound is older than its oldest message
		if _, err := m.client.Receive(t.Context(), "old", core.ReceiveOptions{Max: 1, Visibility: time.Hour}, nil); err != nil {
			t.Fatal(err)
		}
		if _, err := m.client.PublishTopic(t.Context(), core.TopicPublish{Topic: "t", Messages: []core.Message{{Delay: time.Hour}}}, nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(8 * time.Second)
		for query, want := range map[string]string{
			"":                            "a busy old orders-Dead",
			"reverse=true":                "orders-Dead old busy a",
			"sort=messages":               "orders-Dead busy old a",
			"sort=messages&reverse=true":  "a old busy orders-Dead",
			"sort=messages&internal=true": "orders-Dead busy $scheduled/topics old a",
			"sort=messages&prefix=o":      "orders-Dead old",
			"sort=in_flight":              "old a busy orders-Dead",
			"sort=age":                    "old orders-Dead busy a",
			"sort=in_rate":                "busy orders-Dead a old",
			"sort=out_rate":               "busy a old orders-Dead",
			"search=dEAD":                 "orders-Dead",
		} {
			if got := queueNames(func(path string, out any) { m.get(200, path, out) }, query); got != want {
				t.Errorf("queues for %q = %q, want %q", query, got, want)
			}
		}
		var busy adminapi.Queue
		m.get(200, "/api/v1/queues/busy", &busy)
		if *busy.Stats.InRate != 2 || *busy.Stats.OutRate != 1.9 {
			t.Errorf("rates = %v and %v, want 2 and 1.9", *busy.Stats.InRate, *busy.Stats.OutRate)
		}
		var overview adminapi.Overview
		m.get(200, "/api/v1/overview", &overview)
		if overview.Queues != 4 || overview.InternalQueues != 1 {
			t.Errorf("the overview has %d queues and %d internal ones, want 4 and 1", overview.Queues, overview.InternalQueues)
		}
		for _, query := range []string{"sort=size", "sort=age&after=old", "reverse=maybe"} {
			m.get(400, "/api/v1/queues?"+query, nil)
		}
	})
}

func TestListsAreSortedAcrossShards(t *testing.T) {
	c := startShards(t, 2)
	for _, name := range []string{"a", "b", "c"} {
		c.nodes[1].create(name, `"shards":"all"`)
	}
	c.fill(t, 0, "a", 3)
	c.fill(t, 1, "b", 4)
	c.fill(t, 0, "c", 2)
	c.fill(t, 1, "c", 3)
	for shard, n := range c.nodes {
		if got := queueNames(func(path string, out any) { n.want(200, "GET", path, "", out) }, "sort=messages"); got != "c b a" {
			t.Errorf("shard %d lists %q, want c b a", shard, got)
		}
	}
	var first, second adminapi.ConnectionList
	const path = "/api/v1/connections?limit=3&sort=user&reverse=true&search=AN"
	c.nodes[0].want(200, "GET", path, "", &first)
	c.nodes[0].want(200, "GET", path+"&after="+url.QueryEscape(first.Next), "", &second)
	if first.Connections[0].ID != 102 || len(second.Connections) != 1 || second.Connections[0].ID != 1 || second.Next != "" {
		t.Errorf("pages = %+v and %+v, want the IDs from 102 down to 1", first, second)
	}
}

func TestSortedListCoversEveryRangeOfEveryShard(t *testing.T) {
	c := startShards(t, 2)
	// The largest queue, e, is not among the two largest on either shard.
	for name, messages := range map[string][2]int{"a": {7, 1}, "b": {1, 8}, "c": {1, 6}, "d": {6, 3}, "e": {5, 5}} {
		c.nodes[1].create(name, `"shards":"all"`)
		c.fill(t, 0, name, messages[0])
		c.fill(t, 1, name, messages[1])
	}
	for shard, n := range c.nodes {
		n.server.SetScoreRange(2)
		for query, want := range map[string]string{"sort=messages": "e b d a c", "sort=messages&reverse=true": "c a d b e"} {
			if got := queueNames(func(path string, out any) { n.want(200, "GET", path, "", out) }, query); got != want {
				t.Errorf("shard %d lists %q for %s, want %q", shard, got, query, want)
			}
		}
	}
}

func TestLargestQueueIsFoundWithoutItsMeter(t *testing.T) {
	// Each path gets its own engine. The overview loads "a" and "b" to examine their old messages, and the next eviction
	// would give the two meters to any two of the three queues.
	for _, path := range []string{"/api/v1/overview?limit=1", "/api/v1/queues?sort=messages&limit=1", "/metrics"} {
		synctest.Test(t, func(t *testing.T) {
			engine := openEngineWith(t, core.Options{BindingBytes: 2 << 10}) // two meters
			server, err := admin.New(engine, admin.Options{MetricQueues: 1})
			if err != nil {
				t.Fatal(err)
			}
			m := monitored{t, engine.Client(core.Principal{Broker: true}), server}
			m.send("a", 1, 0)
			m.send("b", 1, 0)
			time.Sleep(5 * time.Minute)
			m.send("largest", 9, 0)
			time.Sleep(5 * time.Minute)
			if totals, err := engine.Survey(t.Context(), func(core.Activity) {}); err != nil || totals.MaxSkipped != 9 {
				t.Fatalf("Survey = %+v, %v; want the largest queue to be skipped", totals, err)
			}
			if body := m.get(200, path, nil); !strings.Contains(body, `"name":"largest"`) && !strings.Contains(body, `queue="largest"`) {
				t.Errorf("%s lacks the largest queue: %.500s", path, body)
			}
		})
	}
}

func TestBindingsAreSearchedAndSorted(t *testing.T) {
	n := start(t)
	for queue, filter := range map[string]string{"b": "z/#", "aa": "y/lamp", "c": "x"} {
		n.create(queue, "")
		n.bind(filter, queue)
	}
	session := n.engine.Client(core.Principal{Broker: true, OwnedPrefixes: []string{""}})
	if _, _, err := session.Declare(t.Context(), "$scheduled/s", settings.QueueConfig{}, core.Binding{Filter: "lamp", Origin: core.OriginAdmin}); err != nil {
		t.Fatal(err)
	}
	for query, want := range map[string]string{
		"kind=queue&sort=queue":  "y/lamp aa,z/# b,x c",
		"kind=queue&sort=filter": "x c,y/lamp aa,z/# b",
		"kind=subscription":      "lamp $scheduled/s",
		"search=LAMP":            "y/lamp aa,lamp $scheduled/s",
	} {
		if got := strings.Join(n.bindings("limit=1&"+query), ","); got != want {
			t.Errorf("bindings for %q = %q, want %q", query, got, want)
		}
	}
}
