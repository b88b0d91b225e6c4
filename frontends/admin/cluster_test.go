package admin_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
)

// fakeCluster returns canned results and records its calls.
type fakeCluster struct {
	status      status.Cluster
	verify      adminapi.ClusterVerify
	err         error
	calls       []string
	hasDeadline bool
}

func (f *fakeCluster) record(ctx context.Context, what string) error {
	f.calls = append(f.calls, what)
	_, f.hasDeadline = ctx.Deadline()
	return f.err
}

func (f *fakeCluster) Status(ctx context.Context) (status.Cluster, error) {
	return f.status, f.record(ctx, "status")
}

func (f *fakeCluster) Handover(ctx context.Context, to string) error {
	return f.record(ctx, "handover "+to)
}

func (f *fakeCluster) Verify(ctx context.Context) (adminapi.ClusterVerify, error) {
	return f.verify, f.record(ctx, "verify")
}

func (f *fakeCluster) Remove(ctx context.Context, node string) error {
	return f.record(ctx, "remove "+node)
}

func (f *fakeCluster) Replace(ctx context.Context, node, confirm string) error {
	return f.record(ctx, "replace "+node+" "+confirm)
}

func (f *fakeCluster) Reseed(ctx context.Context, confirm string) error {
	return f.record(ctx, "reseed "+confirm)
}

func (f *fakeCluster) option(o *admin.Options) { o.Cluster = f }

func exampleStatus() status.Cluster {
	return status.Cluster{
		Node: "b", Role: "standby", Epoch: 3, Generation: 1, Primary: "a",
		Log: status.Log{Leader: "w", First: 1, Last: 90, Bytes: 4096, MaxBytes: 1 << 30},
		Nodes: []status.Node{
			{
				Node: "a", Role: "primary", Epoch: 3, Applied: 90, Durable: 88, Reachable: true, Version: "1.0",
				Addresses: map[string]string{"admin": "10.0.0.1:9325"}, Clients: map[string]int{"sqs": 2},
			},
			{Node: "b", Role: "standby", Epoch: 3, Applied: 80, Durable: 70, Lag: 10, Warning: "behind"},
		},
		Problems: []string{"b cannot be reached"},
	}
}

func TestClusterStatusIsNotRelayed(t *testing.T) {
	primary := start(t)
	c := &fakeCluster{status: exampleStatus()}
	n := serve(t, nil, follows(primary.base), c.option)
	var got status.Cluster
	n.want(200, "GET", "/api/v1/cluster", "", &got)
	if !reflect.DeepEqual(got, c.status) {
		t.Errorf("the status is %+v, want %+v", got, c.status)
	}
	if !c.hasDeadline {
		t.Error("the context has no deadline")
	}
	_, body := n.call("GET", "/api/v1/cluster", "")
	for _, want := range []string{
		`"node":"b"`, `"role":"standby"`, `"epoch":3`, `"generation":1`, `"primary":"a"`,
		`"log":{"leader":"w","first":1,"last":90,"bytes":4096,"max_bytes":1073741824}`,
		`"applied":80`, `"durable":70`, `"lag":10`, `"reachable":false`, `"warning":"behind"`,
		`"addresses":{"admin":"10.0.0.1:9325"}`, `"clients":{"sqs":2}`, `"version":"1.0"`,
	} {
		if !strings.Contains(body, want) {
			t.Errorf("the response %s does not contain %s", body, want)
		}
	}
}

func TestClusterOperations(t *testing.T) {
	c := &fakeCluster{verify: adminapi.ClusterVerify{Sequence: 7, Nodes: []adminapi.ClusterDigest{
		{Node: "a", Sequence: 7, SHA256: "ab"}, {Node: "b", Sequence: 7, Error: "gone"},
	}}}
	n := serve(t, nil, leaderless, c.option)
	n.want(204, "POST", "/api/v1/cluster/handover", `{"to":"b"}`, nil)
	n.want(204, "POST", "/api/v1/cluster/handover", `{}`, nil)
	n.want(204, "POST", "/api/v1/cluster/remove", `{"node":"d"}`, nil)
	n.want(204, "POST", "/api/v1/cluster/replace", `{"node":"c","confirm":"c"}`, nil)
	n.want(204, "POST", "/api/v1/cluster/reseed", `{"confirm":"a"}`, nil)
	var got adminapi.ClusterVerify
	n.want(200, "POST", "/api/v1/cluster/verify", "", &got)
	if !reflect.DeepEqual(got, c.verify) {
		t.Errorf("verify = %+v, want %+v", got, c.verify)
	}
	if want := []string{"handover b", "handover ", "remove d", "replace c c", "reseed a", "verify"}; !reflect.DeepEqual(c.calls, want) {
		t.Errorf("calls = %q, want %q", c.calls, want)
	}
	if !c.hasDeadline {
		t.Error("the context has no deadline")
	}
}

func TestClusterErrors(t *testing.T) {
	c := &fakeCluster{}
	n := serve(t, nil, leaderless, c.option)
	n.wantError(400, "bad_request", "POST", "/api/v1/cluster/handover", "")
	n.wantError(400, "bad_request", "POST", "/api/v1/cluster/handover", `{"two":"b"}`)
	n.wantError(400, "invalid_argument", "POST", "/api/v1/cluster/reseed", `{}`)
	n.wantError(404, "no_route", "GET", "/api/v1/cluster/handover", "")
	if len(c.calls) > 0 {
		t.Errorf("invalid requests reached the cluster as calls %q, want none", c.calls)
	}
	for _, e := range []struct {
		err    error
		status int
		code   string
	}{
		{core.ErrNotPrimary, 503, "not_primary"},
		{fmt.Errorf("there is no node x: %w", core.ErrInvalidArgument), 400, "invalid_argument"},
		{fmt.Errorf("b is 9000 records behind: %w", admin.ErrClusterState), 409, "cluster_state"},
		{context.DeadlineExceeded, 503, "timed_out"},
		{errors.New("broken"), 500, "internal"},
	} {
		c.err = e.err
		n.wantError(e.status, e.code, "POST", "/api/v1/cluster/handover", `{"to":"x"}`)
		n.wantError(e.status, e.code, "GET", "/api/v1/cluster", "")
	}
}

func TestStandaloneNodeRejectsClusterRequests(t *testing.T) {
	n := start(t)
	n.wantError(404, "no_cluster", "GET", "/api/v1/cluster", "")
	n.wantError(404, "no_cluster", "POST", "/api/v1/cluster/handover", `{}`)
	n.wantError(404, "no_cluster", "POST", "/api/v1/cluster/verify", "")
	n.wantError(404, "no_cluster", "POST", "/api/v1/cluster/reseed", `{"confirm":"a"}`)
	if _, body := n.call("GET", "/api/v1/cluster", ""); !strings.Contains(body, "not a member of a cluster") {
		t.Errorf("response = %s, want it to say that the node is not a cluster member", body)
	}
}
