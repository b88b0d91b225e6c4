package admin_test

import (
	"net/http"
	"slices"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestOverviewCountsStatesAndFindsBusyQueuesOnAllShards(t *testing.T) {
	c := startShards(t, 2)
	n := c.nodes[0]
	n.create("large", "")
	n.create("pinned", `"shards":[1]`)
	n.create("jobs.fifo", `"fifo":true,"content_dedup":true,"shards":[1]`)
	c.fill(t, 0, "large", 5)
	n.want(http.StatusOK, "POST", queuePath("pinned", "messages"), `{"messages":[{"body":"1"},{"body":"2","delay":"1h"}]}`, nil)
	n.want(http.StatusOK, "POST", queuePath("jobs.fifo", "messages"),
		`{"messages":[{"body":"1","group":"g"},{"body":"2","group":"g"}]}`, nil)
	n.want(http.StatusOK, "POST", queuePath("jobs.fifo", "receive"), `{"visibility":"1h"}`, nil)

	want := adminapi.MessageStates{Ready: 6, Blocked: 1, InFlight: 1, Delayed: 1}
	var o adminapi.Overview
	for _, n := range c.nodes {
		n.want(http.StatusOK, "GET", "/api/v1/overview?limit=1&states=true", "", &o)
		if o.States == nil || *o.States != want {
			t.Errorf("states = %+v, want %+v", o.States, want)
		}
	}
	for _, n := range c.nodes {
		c.fill(t, 1, "pinned", 1)
		n.want(http.StatusOK, "GET", "/api/v1/overview", "", &o)
		if !slices.ContainsFunc(o.Busiest, func(q adminapi.QueueLoad) bool { return q.Name == "pinned" }) {
			t.Errorf("busiest queues = %+v, want pinned among them", o.Busiest)
		}
	}
}
