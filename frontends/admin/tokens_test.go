package admin_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin"
)

// ciToken returns access settings with only the token "ci".
func ciToken(role string) configs.Admin {
	return configs.Admin{Tokens: []configs.AdminToken{{Name: "ci", Role: role, Secret: "secret-ci"}}}
}

func TestTokenOfAStandbyKeepsItsRoleOnThePrimary(t *testing.T) {
	log := &auditLog{t: t}
	primary := start(t, secured, log.attach, func(o *admin.Options) {
		o.Disabled = func(user string) bool { return user == "ci" }
	})
	relay := listen(t, primary.server.ServeRelay)
	standby := serve(t, nil, secured, follows(relay.base), func(o *admin.Options) { o.Access = ciToken("operator") })
	standby.expect(201, `POST /api/v1/queues {"name":"q"}`, bearer("ci"))
	log.want("changed user=token:ci action=queue.create resource=q")

	const list, forged = "GET /api/v1/queues", "Leasemq-Relayed: user=token:ci&token_role=admin"
	primary.expect(401, list, bearer("ci"))
	primary.expect(403, list, basic("eve:member-of-x"), forged)
	standby.expect(403, list, basic("ci:member-of-x"), forged)
	standby.expect(403, `POST /api/v1/login {"user":"token:ci","password":"member-of-x"}`)
	standby.server.SetRoles(map[string]string{"ci": "admin", "token:ci": "admin"})
	standby.expect(403, "GET /debug/pprof/heap", bearer("ci"))

	done := make(chan struct{})
	go func() {
		defer close(done)
		standby.expect(401, `POST /api/v1/queues/q/receive {"wait":"20s"}`, bearer("ci"))
	}()
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		if _, body := primary.expect(200, "GET /api/v1/queues/q", bearer("admin")); strings.Contains(body, `"waiters":1`) {
			break
		}
	}
	standby.server.SetAccess(ciToken("monitor"))
	<-done

	standby.server.SetAccess(ciToken("admin"))
	standby.expect(400, "POST /api/v1/users/ci/disable", bearer("ci"))
}

func TestTokenCannotBeDisabled(t *testing.T) {
	n := startBroker(t, broker.Set("admin.tokens", "[{name: ci, role: admin, secret: secret-0123456789}]"))
	n.headers = []string{bearer("0123456789")}
	for _, name := range []string{"ci", "token:ci", "token:of-another-node"} {
		n.do(400, "POST users/"+name+"/disable", "remove it from admin.tokens")
		n.do(200, "POST users/"+name+"/disable?exact=true", "admin tokens cannot be disabled")
	}
	n.do(400, `PATCH users/token:ci {"role":"monitor"}`, "admin.tokens")
	n.do(201, `POST queues {"name":"q"}`)
	n.do(200, `POST queues/q/messages {"messages":[{"body":"sent"}]}`)
	n.do(200, `POST queues/q/receive {}`, `"body":"sent"`)
}

func TestLoginIsRequiredOnlyWhileTheNodeAsksForIt(t *testing.T) {
	var required atomic.Bool
	required.Store(true)
	n := start(t, func(o *admin.Options) { o.RequireLogin = required.Load })
	n.expect(401, "GET /api/v1/node")
	n.expect(200, "GET /readyz")
	required.Store(false)
	n.expect(200, "GET /api/v1/node")
}

func TestTokenOfOneShardReachesTheOthers(t *testing.T) {
	c := startShards(t, 2)
	c.nodes[0].create("home", "")
	c.fill(t, 0, "home", 4)
	c.nodes[0].server.SetAccess(testAccess())
	c.nodes[0] = listen(t, c.nodes[0].server.ServeRelay)
	c.nodes[1].server.SetAccess(ciToken("monitor"))
	if _, body := c.nodes[1].expect(200, "GET /api/v1/overview", bearer("ci")); !strings.Contains(body, `"ready":4`) {
		t.Errorf("the overview lacks the messages of shard 0: %s", body)
	}
}
