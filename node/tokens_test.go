package node_test

import (
	"io"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/testing/tier"
	internal "github.com/leasemq/broker/node"
)

// consoleSession logs in with a token, and returns a function that sends GET requests with the session's cookie.
func consoleSession(t *testing.T, n *broker.Node, secret string) func(path string) int {
	jar, err := cookiejar.New(nil)
	noError(t, err)
	client, base := http.Client{Jar: jar}, "http://"+n.Addr("admin")+"/api/v1"
	status := func(res *http.Response, err error) int {
		noError(t, err)
		defer res.Body.Close()
		_, _ = io.Copy(io.Discard, res.Body)
		return res.StatusCode
	}
	if got := status(client.Post(base+"/login", "application/json", strings.NewReader(`{"password":"`+secret+`"}`))); got != http.StatusOK {
		t.Fatalf("login: status %d", got)
	}
	return func(path string) int { return status(client.Get(base + path)) }
}

func TestTokenOfOneNodeAdministersTheCluster(t *testing.T) {
	tier.Integration(t)
	const secret = "0123456789abcdef"
	secured := broker.Set("admin.roles.admin", "ann")
	c := startSteadyCluster(t, secured, secured, secured)
	primary := c.nodes[c.primary()]
	eventually(t, "the definitions can be changed", func() bool {
		_, err := (*internal.Node)(primary).CheckAndDefine(disableOp("ci"), disableOp("token:ci"),
			definitions.Put(definitions.KindRole, "ci", definitions.Role{Role: "admin"}))
		return err == nil
	})
	want := func(n *broker.Node, path string, status int) {
		t.Helper()
		if got, body := get(t, "http://:"+secret+"@"+n.Addr("admin")+"/api/v1"+path); got != status {
			t.Errorf("GET %s = %d %s, want %d", path, got, body, status)
		}
	}
	for _, n := range c.nodes {
		if n == primary {
			continue
		}
		reloadWith(t, n, "admin.tokens", "[{name: ci, role: admin, secret: "+secret+"}]")
		session := consoleSession(t, n, secret)
		eventually(t, "the session can list users", func() bool { return session("/users") == http.StatusOK })
		want(n, "/users", http.StatusOK)
		want(primary, "/users", http.StatusUnauthorized)

		reloadWith(t, n, "admin.tokens", "[{name: ci, role: monitor, secret: "+secret+"}]")
		want(n, "/users", http.StatusForbidden)
		want(n, "/queues", http.StatusOK)
		if got := session("/queues"); got != http.StatusUnauthorized {
			t.Errorf("the session after a change of the role: status %d, want 401", got)
		}
	}
}
