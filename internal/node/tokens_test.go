package node_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/internal/definitions"
	internal "github.com/leasemq/broker/internal/node"
	"github.com/leasemq/broker/internal/tier"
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

func TestFileOfAnotherNodeDoesNotRaiseTheRoleOfAToken(t *testing.T) {
	tier.Integration(t)
	const oldSuffix, newSuffix = "-old-0123456789abcdef", "-new-0123456789abcdef"
	cases := []struct{ name, oldRole, newRole string }{ // the roles of the old and the new secret after the edit
		{"raised", "monitor", "admin"},
		{"unlisted", "", "admin"},
		{"member", "monitor", "admin"},
		{"listed-member", "monitor", "monitor"},
		{"lowered", "monitor", "monitor"},
		{"removed", "", ""},
		{"api", "operator", "operator"},
		{"api-member", "operator", "operator"},
	}
	tokens := func(suffix string) string {
		var list []string
		for _, tc := range cases {
			list = append(list, fmt.Sprintf("{name: %s, secret: %[1]s%s}", tc.name, suffix))
		}
		return "[" + strings.Join(list, ", ") + "]"
	}
	roleOf := func(n *broker.Node, secret string) string {
		_, body := get(t, "http://:"+secret+"@"+n.Addr("admin")+"/api/v1/login")
		_, role, _ := strings.Cut(body, `"role":"`)
		role, _, _ = strings.Cut(role, `"`)
		return role
	}
	option := func(o *internal.Options) {
		broker.Set("admin.tokens", tokens(oldSuffix))(o)
		broker.Set("admin.roles.monitor", "raised,listed-member,group:file")(o)
		broker.Set("admin.roles.admin", "lowered,removed")(o)
	}
	c := startSteadyCluster(t, option, option, option)
	primary := c.nodes[c.primary()]
	eventually(t, "the definitions can be changed", func() bool {
		_, err := (*internal.Node)(primary).CheckAndDefine(
			definitions.Put(definitions.KindRole, "api", definitions.Role{Role: "operator"}),
			definitions.Put(definitions.KindRole, "group:api", definitions.Role{Role: "operator"}),
			definitions.Put(definitions.KindPermission, "group:api", definitions.Permission{Members: []string{"api-member"}}),
			definitions.Put(definitions.KindPermission, "group:file", definitions.Permission{Members: []string{"member", "listed-member"}}))
		return err == nil
	})
	sessions := map[*broker.Node]func(string) int{}
	for _, n := range c.nodes {
		if n != primary {
			sessions[n] = consoleSession(t, n, "raised"+oldSuffix)
		}
	}

	reloadWith(t, primary, "admin.tokens", tokens(newSuffix),
		"admin.roles.monitor", "lowered,listed-member", "admin.roles.admin", "raised,unlisted,group:file")
	for n, session := range sessions {
		eventually(t, "the edit has arrived", func() bool { return roleOf(n, "lowered"+oldSuffix) == "monitor" })
		for _, tc := range cases {
			if got := roleOf(n, tc.name+oldSuffix); got != tc.oldRole {
				t.Errorf("the old secret of %s has the role %q, want %q", tc.name, got, tc.oldRole)
			}
		}
		eventually(t, "the session can list queues", func() bool { return session("/queues") == http.StatusOK })
		if got := session("/users"); got != http.StatusForbidden {
			t.Errorf("listing the users in a session of the old secret: status %d, want 403", got)
		}
	}
	for _, tc := range cases {
		if got := roleOf(primary, tc.name+newSuffix); got != tc.newRole {
			t.Errorf("the new secret of %s has the role %q, want %q", tc.name, got, tc.newRole)
		}
	}
}
