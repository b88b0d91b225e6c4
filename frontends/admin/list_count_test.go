package admin_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/plugins"
)

// anyList is a page of one of the lists.
type anyList struct {
	Queues, Connections, Sessions, Retained, Bindings []struct {
		ID                  any
		Name, Topic, Filter string
	}
	Next  string
	Count *adminapi.ListCount
}

func (n *node) list(path, after string) (names []string, page anyList) {
	n.t.Helper()
	status, body := n.call("GET", "/api/v1/"+path+"&after="+url.QueryEscape(after), "")
	if err := json.Unmarshal([]byte(body), &page); status != 200 || err != nil {
		n.t.Fatalf("GET %s = %d %s: %v", path, status, body, err)
	}
	for _, item := range slices.Concat(page.Queues, page.Connections, page.Sessions, page.Retained, page.Bindings) {
		if item.ID != nil {
			item.Name = fmt.Sprint(item.ID)
		}
		names = append(names, item.Name+item.Topic+item.Filter)
	}
	return names, page
}

// wantList reads a list in pages of two, and checks its items and the count of every page.
func (n *node) wantList(path, want string) {
	n.t.Helper()
	var all []string
	var count adminapi.ListCount
	count.Total = len(strings.Fields(want))
	for after, more := "", true; more; more = after != "" {
		names, page := n.list(path+"&limit=2&count=true", after)
		if page.Count == nil || *page.Count != count {
			n.t.Errorf("the count of %s after %q is %+v, want %+v", path, after, page.Count, count)
		}
		if uncounted, plain := n.list(path+"&limit=2", after); !slices.Equal(uncounted, names) || plain.Count != nil {
			n.t.Errorf("without a count, %s after %q is %+v, want %q", path, after, plain, names)
		}
		all = append(all, names...)
		count.Offset = len(all)
		count.Previous = after
		after = page.Next
	}
	if got := strings.Join(all, " "); got != want {
		n.t.Errorf("%s = %q, want %q", path, got, want)
	}
}

func TestListsAreCountedAndPagedBackward(t *testing.T) {
	n := start(t)
	for _, name := range []string{"b", "A", "e", "c", "da"} {
		n.create(name, "")
		n.want(200, "POST", "/api/v1/topics/messages",
			fmt.Sprintf(`{"topic":"t/%s","retain":true,"messages":[{"body":"x"}]}`, name), nil)
		n.call("POST", "/api/v1/topics/bindings", fmt.Sprintf(`{"filter":"f/%s","queue":"b"}`, name))
	}
	n.wantList("queues?", "A b c da e")
	n.wantList("queues?reverse=true", "e da c b A")
	n.wantList("queues?sort=messages", "A b c da e")
	n.wantList("queues?search=a", "A da")
	n.wantList("topics/bindings?", "f/A f/b f/c f/da f/e")
	n.wantList("topics/retained?", "t/A t/b t/c t/da t/e")
	n.wantList("topics/retained?reverse=true", "t/e t/da t/c t/b t/A")
	n.wantList("topics/retained?search=T/a", "t/A")
}

func TestQueuesThatNeedAttentionComeFirst(t *testing.T) {
	monitor(t, admin.Options{}, func(t *testing.T, m monitored) {
		for name, messages := range map[string]int{"a": 0, "b": 0, "c": 1, "d": 0, "e": 2} {
			m.send(name, messages, 0)
		}
		time.Sleep(10 * time.Minute)
		get := func(path string, out any) { m.get(200, path, out) }
		for query, want := range map[string]string{"count=true": "e c a b d", "reverse=true": "d b a c e"} {
			if got := queueNames(get, "sort=attention&"+query); got != want {
				t.Errorf("queues for %q = %q, want %q", query, got, want)
			}
		}
	})
}

func TestListsAreCountedAcrossShards(t *testing.T) {
	c := startShards(t, 3)
	for _, name := range []string{"a", "bb", "c", "d", "e"} {
		c.nodes[0].create(name, `"shards":"all"`)
		c.nodes[0].create("from-"+name, fmt.Sprintf(`"dead_letter":{"queue":%q,"max_receives":1}`, name))
	}
	c.fill(t, 0, "d", 3)
	c.fill(t, 1, "e", 2)
	c.fill(t, 2, "e", 2)
	for _, n := range c.nodes {
		n.wantList("connections?", "1 2 3 101 102 103")
		n.wantList("connections?sort=user&reverse=true&search=MQTT", "103 102 101 3 2 1")
		n.wantList("dead-letters?", "a c d e bb")
		n.wantList("dead-letters?sort=name", "a bb c d e")
		n.wantList("dead-letters?sort=messages", "e d a bb c")
		n.wantList("dead-letters?sort=messages&search=B", "bb")
	}
}

// fleet has a million sessions, of which the first three are connected.
type fleet struct {
	fakeClient
	visited int
}

func (f *fleet) Sessions(_ context.Context, after string, visit func(plugins.Session) bool) error {
	for i := range 1_000_000 {
		id := fmt.Sprintf("mqtt/K%%C3%%BCche%06d", i)
		if id <= after {
			continue
		}
		f.visited++
		if !visit(plugins.Session{ID: id, Connected: i < 3}) {
			break
		}
	}
	return nil
}

func TestCountOfAHugeListStopsEarly(t *testing.T) {
	f := new(fleet)
	n := start(t, func(o *admin.Options) { o.Sessions = map[string]plugins.SessionManager{"mqtt": f} })
	n.list("sessions?limit=50", "")
	if f.visited != 51 {
		t.Errorf("a page without a count visited %d sessions, want 51", f.visited)
	}
	f.visited = 0
	names, page := n.list("sessions?count=true&state=offline&search="+url.QueryEscape("KÜCHE"), "")
	if len(names) != 100 || !strings.HasSuffix(names[0], "000003") {
		t.Errorf("the offline sessions are %q", names)
	}
	if !page.Count.Partial || page.Count.Total != 19_997 || f.visited != 20_000 {
		t.Errorf("the count is %+v after %d sessions", page.Count, f.visited)
	}
	n.wantError(400, "bad_request", "GET", "/api/v1/sessions?state=away", "")
}

func TestMissingDeadLetterQueueSaysWhetherItWillBeCreated(t *testing.T) {
	engine := openEngine(t)
	n := serve(t, engine)
	n.create("orders", `"dead_letter":{"queue":"a","max_receives":1}`)
	n.create("b", "")
	chosen := settings.Redelivery{DeadLetterQueue: "b", ClientTarget: "b", MaxReceives: 1}
	_, _, err := engine.Client(core.Principal{}).Declare(t.Context(), "jobs", settings.QueueConfig{Redelivery: chosen})
	if err != nil {
		t.Fatal(err)
	}
	n.call("DELETE", "/api/v1/queues/a", "")
	n.call("DELETE", "/api/v1/queues/b", "")
	var list adminapi.DeadLetters
	n.want(200, "GET", "/api/v1/dead-letters", "", &list)
	if q := list.Queues; len(q) != 2 || !q[0].OnDemand || !q[1].Missing || q[1].OnDemand {
		t.Errorf("the dead-letter queues are %+v, want only the first on demand", q)
	}
}
