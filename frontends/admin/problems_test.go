package admin_test

import (
	"slices"
	"testing"

	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func withProblem(o *admin.Options) {
	o.Problems = func() []failures.Problem {
		return []failures.Problem{{Kind: failures.Configuration, Subject: "it", Cause: "fails", Remedy: "fix it"}}
	}
}

func TestOverviewListsTheProblemsOfOtherShards(t *testing.T) {
	c := startShards(t, 2)
	c.nodes[1] = serve(t, c.Shard(1).Engine, func(o *admin.Options) {
		o.Shard, o.Shards = 1, shardView{c, 1}
		withProblem(o)
	})
	for shard, n := range c.nodes {
		var o adminapi.Overview
		n.want(200, "GET", "/api/v1/overview", "", &o)
		if want := []string{"shard 1: it fails; fix it"}; !slices.Equal(o.Problems, want) {
			t.Errorf("shard %d lists %q, want %q", shard, o.Problems, want)
		}
	}
}

func TestStandbyListsItsOwnProblems(t *testing.T) {
	n := serve(t, nil, withProblem, func(o *admin.Options) {
		o.Node = func() (adminapi.Node, error) { return adminapi.Node{}, nil }
	})
	var node adminapi.Node
	n.want(200, "GET", "/api/v1/node", "", &node)
	if want := []string{"it fails; fix it"}; !slices.Equal(node.Problems, want) {
		t.Errorf("the standby lists %q, want %q", node.Problems, want)
	}
}
