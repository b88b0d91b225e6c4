package node_test

import (
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestResourcesDescribeTheNode(t *testing.T) {
	n := run(t, broker.Data(t.TempDir()), broker.Set("storage.max_size", "1GiB"), broker.Set("node.memory_limit", "2GiB"))
	stompAs(t, n, "ann", "app")
	r := getAdmin[adminapi.Resources](t, n, "resources")
	if r.Disk == nil || r.Disk.LimitBytes != 1<<30 || r.Disk.TotalBytes < r.Disk.FreeBytes || r.Disk.FreeBytes == 0 || r.Disk.Full {
		t.Errorf("disk = %+v, want free space and a limit of 1 GiB", r.Disk)
	}
	if m := r.Memory; m.LimitBytes != 2<<30 || m.ResidentBytes < 1<<20 || m.ConnectionBytes == 0 || m.ConnectionLimitBytes == 0 {
		t.Errorf("memory = %+v, want some in use and a limit of 2 GiB", m)
	}
	if c := r.Connections; c.Total != 1 || c.ByProtocol["stomp"] != 1 {
		t.Errorf("connections = %+v, want one STOMP connection", c)
	}
	if r := getAdmin[adminapi.Resources](t, run(t), "resources"); r.Disk != nil {
		t.Errorf("disk = %+v for a node that runs in memory, want none", r.Disk)
	}
}

func TestPoliciesAreListedInOrder(t *testing.T) {
	n := run(t, broker.Set("policies", `[{match: "b.>", apply_to: [queues], dead_letter: {queue: dead, max_receives: 3}}, {match: a, delay: 5s}]`))
	want := func(want string) {
		t.Helper()
		if _, body := callAdmin(t, n, "GET", "/api/v1/policies", ""); strings.TrimSpace(body) != want {
			t.Errorf("policies = %s, want %s", body, want)
		}
	}
	const source = `"source":{"file":"the setting policies"}`
	want(`{"policies":[{"name":"b.>@queues","match":"b.>","apply_to":["queues"],"order":0,"settings":{"dead_letter":{"max_receives":3,"queue":"dead"}},` + source + `},` +
		`{"name":"a","match":"a","apply_to":[],"order":0,"settings":{"delay":"5s"},` + source + `}]}`)
	noError(t, reloadPolicies(t, n, "[]"))
	want(`{"policies":[]}`)
}
