package admin_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/frontends/admin"
)

var versionField = regexp.MustCompile(`"version":"?(\d+)`)

// version returns the first version in the response to a GET.
func (n *fullNode) version(path string) string {
	n.t.Helper()
	found := versionField.FindStringSubmatch(n.do(200, "GET "+path))
	if found == nil {
		n.t.Fatalf("%s has no version", path)
	}
	return found[1]
}

// ifVersion adds a condition to a request such as "PUT quotas/ann {}".
func ifVersion(version, request string) string {
	parts := strings.SplitN(request, " ", 3)
	separator := "?"
	if strings.Contains(parts[1], "?") {
		separator = "&"
	}
	parts[1] += separator + "if_version=" + version
	return strings.Join(parts, " ")
}

// succeeds sends a request, and reports whether it was applied. Only a conflict may prevent that.
func (n *fullNode) succeeds(request string) bool {
	parts := append(strings.SplitN(request, " ", 3), "")
	req, err := http.NewRequest(parts[0], n.base+"/api/v1/"+parts[1], strings.NewReader(parts[2]))
	if err != nil {
		n.t.Error(err)
		return false
	}
	req.Header.Set("Content-Type", "application/json")
	for _, header := range n.headers {
		name, value, _ := strings.Cut(header, ": ")
		req.Header.Set(name, value)
	}
	res, err := operator().Do(req)
	if err != nil {
		n.t.Error(err)
		return false
	}
	defer res.Body.Close()
	body, _ := io.ReadAll(res.Body)
	if res.StatusCode >= 300 && !strings.Contains(string(body), `"definition_`) {
		n.t.Errorf("%s returned %s", request, body)
	}
	return res.StatusCode < 300
}

// resource holds the requests for one resource. In those that store it, NUMBER stands for a value.
type resource struct{ get, add, change, remove string }

var (
	queueResource = resource{
		get:    "queues/q",
		add:    `POST queues {"name":"q","settings":{"max_messages":NUMBER}}`,
		change: `PATCH queues/q {"max_messages":NUMBER}`,
		remove: "DELETE queues/q",
	}
	bindingResource = resource{
		get:    "topics/bindings",
		add:    `POST topics/bindings {"filter":"t","queue":"target","selector":"n = NUMBER"}`,
		change: `POST topics/bindings {"filter":"t","queue":"target","selector":"n = NUMBER"}`,
		remove: "DELETE topics/bindings?filter=t&queue=target",
	}
)

// checkConditions adds, changes and removes a resource. Of several requests with the same condition, one must succeed.
func (n *fullNode) checkConditions(r resource) {
	n.t.Helper()
	var number int
	numbered := func(version, request string) string {
		number++
		return ifVersion(version, strings.ReplaceAll(request, "NUMBER", fmt.Sprint(number)))
	}
	race := func(version, request string) {
		var applied atomic.Int32
		var wg sync.WaitGroup
		for range 4 {
			one := numbered(version, request)
			wg.Go(func() {
				if n.succeeds(one) {
					applied.Add(1)
				}
			})
		}
		wg.Wait()
		if applied.Load() != 1 {
			n.t.Fatalf("%s succeeded %d times with version %s, want once", request, applied.Load(), version)
		}
	}

	n.do(400, numbered("x", r.add))
	race("0", r.add)
	first := n.version(r.get)
	n.do(409, numbered("0", r.add), "definition_exists")
	race(first, r.change)
	second := n.version(r.get)
	n.do(409, numbered(first, r.change), "definition_changed")
	n.do(409, numbered(first, r.remove), "definition_changed")
	if got := n.version(r.get); got != second {
		n.t.Errorf("refused requests changed the version of %s from %s to %s", r.get, second, got)
	}
	if !n.succeeds(numbered(second, r.remove)) {
		n.t.Errorf("%s failed with the current version", r.remove)
	}
	n.do(409, numbered(second, r.change), "definition_changed")
	n.do(409, numbered(second, r.remove), "definition_changed")
}

// startWithAdmin starts a broker that requires a login, so that no later credential changes that.
func startWithAdmin(t *testing.T) *fullNode {
	n := startBroker(t)
	n.do(200, `POST users?discard=true {"name":"root","password":"pw","role":"admin"}`)
	n.headers = []string{"Authorization: Basic cm9vdDpwdw=="} // root:pw
	return n
}

func TestAddNeverOverwritesAndChangeNeverCreates(t *testing.T) {
	n := startWithAdmin(t)
	n.do(201, `POST queues {"name":"target"}`)
	const schedule = `PUT schedules/s {"cron":"0 0 1 1 *","queue":"target","message":{"body":"NUMBER"}}`
	for _, r := range []resource{
		queueResource,
		bindingResource,
		{get: "schedules", add: schedule, change: schedule, remove: "DELETE schedules/s"},
		{
			get:    "quotas/ann",
			add:    `PUT quotas/ann {"queues":NUMBER}`,
			change: `PUT quotas/ann {"queues":NUMBER}`,
			remove: "DELETE quotas/ann",
		},
		{
			get:    "access-keys",
			add:    `POST access-keys?discard=true {"id":"k","user":"bob"}`,
			change: `POST access-keys?discard=true {"id":"k","replace":true}`,
			remove: "DELETE access-keys/k?discard=true",
		},
		{
			get:    "users/ann",
			add:    `POST users?discard=true {"name":"ann"}`,
			change: `PATCH users/ann?discard=true {"generate_password":true}`,
			remove: "DELETE users/ann?discard=true",
		},
	} {
		n.checkConditions(r)
	}
}

func TestConditionsAcrossShards(t *testing.T) {
	c := startShards(t, 2)
	home := c.nodes[0]
	other := serve(t, c.Shard(1).Engine, func(o *admin.Options) {
		o.Shard = 1
		o.Shards = shardView{c, 1}
		o.DialHome = func(ctx context.Context, _, _ string) (net.Conn, error) { return o.Shards.Dial(ctx, 0) }
	})
	home.create("target", `"shards":[0]`)
	partitioned := queueResource
	partitioned.add = `POST queues {"name":"q","settings":{"max_messages":NUMBER00,"shards":[0,1]}}`
	partitioned.change = `PATCH queues/q {"max_messages":NUMBER00}`
	n := &fullNode{node: *other}
	n.checkConditions(partitioned)
	n.checkConditions(bindingResource)
}

func TestQueueVersionCoversOnlyItsOwnSettings(t *testing.T) {
	n := startBroker(t)
	n.do(400, `POST queues?if_version=1 {"name":"q"}`)
	n.do(201, `POST queues {"name":"q"}`)
	n.do(200, `POST queues {"name":"q"}`)
	n.do(409, `POST queues?if_version=0 {"name":"q"}`, "definition_exists")
	version := n.version("queues/q")
	n.do(200, "POST queues/q/pause")
	n.do(204, "POST queues/q/purge")
	n.do(200, `PUT policies/p?discard=true {"match":"q","settings":{"retention":"1d"}}`)
	n.do(200, ifVersion(version, `PATCH queues/q {"delay":"1s"}`))
	n.do(409, ifVersion(version, "DELETE queues/q?if_empty=true"), "definition_changed")
}

func TestAddingAUserKeepsEarlierGrants(t *testing.T) {
	n := startWithAdmin(t)
	n.do(200, `PATCH users/ann?discard=true&if_version=0 {"role":"operator"}`, "check its spelling")
	n.do(409, `PATCH users/ann?if_version=0 {"role":"monitor"}`, "definition_exists")
	n.do(409, `POST users?discard=true&if_version=0 {"name":"ann","role":"none"}`, "definition_exists")
	granted := n.version("users/ann")
	n.do(200, ifVersion(granted, `POST users?discard=true {"name":"ann"}`))
	n.do(200, "GET users/ann", `"has_password":true,"role":"operator"`)
	n.do(409, ifVersion(granted, `PATCH users/ann {"role":"admin"}`), "definition_changed")
	n.do(409, ifVersion(granted, "POST users/ann/disable"), "definition_changed")
	n.do(409, ifVersion(granted, "POST users/ann/enable"), "definition_changed")

	n.do(200, `PUT permissions/user:bob?discard=true {"rules":["queue read a"]}`)
	n.do(409, `POST users?discard=true&if_version=0 {"name":"bob","rules":["queue read b"]}`, "definition_exists")
}
