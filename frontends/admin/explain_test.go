package admin_test

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestExplainHidesGroupsFromMonitors(t *testing.T) {
	n := start(t, secured)
	const q = " /api/v1/queues/q.fifo/"
	n.expect(201, `POST /api/v1/queues {"name":"q.fifo","settings":{"content_dedup":true}}`, bearer("operator"))
	n.expect(200, "POST"+q+`messages {"messages":[{"body":"secret1","group":"secret"},{"body":"secret2","group":"secret"}]}`, bearer("operator"))
	n.expect(200, "POST"+q+`receive {"visibility":"1h"}`, bearer("operator"))
	for role, showsGroup := range map[string]bool{"monitor": false, "operator": true} {
		_, body := n.expect(200, "GET"+q+"explain", bearer(role))
		if strings.Contains(body, "secret") != showsGroup || !strings.Contains(body, "held by admin client of user token:operator at 127.0.0.1:") {
			t.Errorf("the %s got %s", role, body)
		}
	}
	n.expect(403, "POST"+q+"pause", bearer("monitor"))
	n.expect(403, "POST"+q+"resume", bearer("monitor"))
	n.expect(404, "GET /api/v1/queues/missing/explain", bearer("monitor"))
}

func TestPauseIsNotASetting(t *testing.T) {
	n := start(t)
	n.create("q", `"delay":"0s"`)
	var paused, again adminapi.Queue
	n.want(200, "POST", "/api/v1/queues/q/pause", "", &paused)
	n.want(200, "POST", "/api/v1/queues", `{"name":"q","settings":{"delay":"0s"}}`, nil)
	n.want(200, "PATCH", "/api/v1/queues/q", `{"retention":"1h","unset":["delay"]}`, nil)
	n.want(200, "POST", "/api/v1/queues/q/pause", "", &again)
	if paused.PausedAt.IsZero() || !again.PausedAt.Equal(paused.PausedAt) {
		t.Errorf("paused_at went from %v to %v", paused.PausedAt, again.PausedAt)
	}
	for _, step := range []struct{ verb, metric string }{{"pause", "1"}, {"resume", "0"}, {"resume", "0"}} {
		n.want(200, "POST", "/api/v1/queues/q/"+step.verb, "", nil)
		if _, body := n.call("GET", "/metrics", ""); !strings.Contains(body, `broker_queue_paused{queue="q"} `+step.metric) {
			t.Errorf("after %s, broker_queue_paused is not %s", step.verb, step.metric)
		}
	}
}

func TestExplainAndPauseReachOtherShards(t *testing.T) {
	c := startShards(t, 2)
	n := c.nodes[0]
	n.create("q.fifo", `"shards":[1],"content_dedup":true`)
	const q = "/api/v1/queues/q.fifo/"
	var got adminapi.MessageList
	var x adminapi.Explanation
	n.want(200, "POST", q+"messages", `{"messages":[{"body":"1","group":"g"},{"body":"2","group":"g"},{"body":"3","group":"h"}]}`, nil)
	n.want(200, "POST", q+"receive", `{"visibility":"1h"}`, &got)
	n.want(200, "GET", q+"explain", "", &x)
	if f := x.Findings[0]; f.Code != "group_blocked" || !strings.HasSuffix(f.Command, got.Messages[0].ID) || x.Pollers[0].InFlight != 1 {
		t.Errorf("got %+v", x)
	}
	c.nodes[1].want(200, "POST", q+"pause", "", nil)
	n.want(200, "POST", q+"receive", "{}", &got)
	if len(got.Messages) > 0 {
		t.Errorf("received %+v from a paused queue", got)
	}
}

func TestExplainNamesRESTProducersOnOtherShards(t *testing.T) {
	n := startShards(t, 2).nodes[0]
	n.create("q", `"shards":[1]`)
	n.want(200, "POST", "/api/v1/queues/q/messages", `{"messages":[{"body":"1"},{"body":"2"}]}`, nil)
	var x adminapi.Explanation
	n.want(200, "GET", "/api/v1/queues/q/explain", "", &x)
	if p := x.Producers; len(p) != 1 || p[0].Client.Protocol != "admin" || p[0].Client.Remote == "" || p[0].Rate != x.Traffic.Published {
		t.Errorf("got %+v", x)
	}
}

func TestExplainIsAuditedIfItNamesGroups(t *testing.T) {
	log := &auditLog{t: t}
	n := start(t, secured, log.attach)
	const q = " /api/v1/queues/q.fifo/"
	n.expect(201, `POST /api/v1/queues {"name":"q.fifo","settings":{"content_dedup":true}}`, bearer("operator"))
	n.expect(200, "GET /api/v1/node", bearer("monitor"))
	log.take()
	n.expect(200, "GET"+q+"explain", bearer("operator"))
	log.want()

	n.expect(200, "POST"+q+`messages {"messages":[{"body":"1","group":"secret"},{"body":"2","group":"secret"}]}`, bearer("operator"))
	n.expect(200, "POST"+q+`receive {"visibility":"1h"}`, bearer("operator"))
	log.take()
	n.expect(200, "GET"+q+"explain", bearer("monitor"))
	if _, body := n.expect(200, "GET"+q+"explain?hide_groups=true", bearer("operator")); strings.Contains(body, "secret") {
		t.Errorf("the response names the group: %s", body)
	}
	log.want()
	n.expect(200, "GET"+q+"explain", bearer("operator"))
	log.want("read user=token:operator action=queue.explain resource=q.fifo")
}
