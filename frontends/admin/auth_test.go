package admin_test

import (
	"bufio"
	"context"
	"encoding/base64"
	"encoding/json/v2"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/plugins"
)

// testAccess returns access settings with one static token for each role, named after that role. An additional token,
// named "none", has no role.
func testAccess() configs.Admin {
	c := configs.Admin{Roles: configs.AdminRoles{
		Monitor: []string{"monitor", "admin"}, Operator: []string{"operator", "group:ops"}, Admin: []string{"admin"},
	}}
	for _, name := range []string{"operator", "none", "monitor", "admin"} {
		c.Tokens = append(c.Tokens, configs.AdminToken{Name: name, Role: name, Secret: configs.Secret("secret-" + name)})
	}
	return c
}

func secured(o *admin.Options) { o.Access, o.Auth = testAccess(), groupAuth{} }

// groupAuth accepts any user whose password has the form "member-of-GROUP". The group "jwt" stands for a JWT login.
type groupAuth struct{}

func (groupAuth) Authenticate(_ context.Context, c plugins.Credentials) (core.Principal, error) {
	if c.User == "busy" {
		return core.Principal{}, plugins.ErrBusy
	}
	if group, ok := strings.CutPrefix(c.Password, "member-of-"); ok {
		return core.Principal{Name: c.User, FromJWT: group == "jwt", Groups: []string{group}}, nil
	}
	return core.Principal{}, plugins.ErrUnauthenticated
}

func bearer(name string) string { return "Authorization: Bearer secret-" + name }

func basic(login string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(login))
}

// expect sends a request of the form "METHOD PATH [BODY]" and checks its status.
func (n *node) expect(status int, request string, headers ...string) (http.Header, string) {
	n.t.Helper()
	parts := strings.SplitN(request+" ", " ", 3)
	req := httptest.NewRequest(parts[0], n.base+parts[1], strings.NewReader(parts[2]))
	req.RequestURI = ""
	req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(parts[2])), nil }
	for _, h := range append([]string{"Content-Type: application/json"}, headers...) {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Set(name, value)
	}
	res, err := operator().Do(req)
	if err != nil {
		n.t.Error(err)
		return nil, ""
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != status {
		n.t.Errorf("%s with %q = %d %.200s, %v; want %d", request, headers, res.StatusCode, body, err, status)
	}
	return res.Header, string(body)
}

// logIn starts a console session and returns its request headers.
func (n *node) logIn(body string) (cookie, csrf string) {
	n.t.Helper()
	header, response := n.expect(200, "POST /api/v1/login "+body)
	c, err := http.ParseSetCookie(header.Get("Set-Cookie"))
	if err != nil || !c.HttpOnly || c.SameSite != http.SameSiteStrictMode {
		n.t.Fatalf("cookie = %v, %v; want HttpOnly and SameSite=Strict", c, err)
	}
	var id adminapi.Identity
	if err := json.Unmarshal([]byte(response), &id); err != nil {
		n.t.Fatal(err)
	}
	return "Cookie: " + c.Name + "=" + c.Value, "X-CSRF-Token: " + id.CSRFToken
}

// listen runs one of a server's Serve methods on a new listener.
func listen(t *testing.T, serve func(context.Context, net.Listener) error) *node {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error)
	go func() { done <- serve(t.Context(), ln) }()
	t.Cleanup(func() { <-done })
	return &node{t: t, base: "http://" + ln.Addr().String()}
}

func TestRolesLimitAccess(t *testing.T) {
	n := start(t, secured, func(o *admin.Options) {
		o.Plugins = map[string]http.Handler{"p": http.NotFoundHandler()}
	})
	for _, c := range []struct {
		request, denied, allowed string
		status                   int
	}{
		{`POST /api/v1/queues {"name":"q"}`, "monitor", "operator", 201},
		{"GET /metrics", "none", "monitor", 200},
		{"GET /api/v1/queues/q", "none", "monitor", 200},
		{"GET /api/v1/queues/q/messages", "monitor", "operator", 200},
		{"HEAD /api/v1/queues/q/messages", "monitor", "operator", 200},
		{"GET /api/v1/topics/retained", "monitor", "operator", 200},
		{"POST /api/v1/cluster/handover {}", "operator", "admin", 404},
		{"DELETE /api/v1/backups/b", "operator", "admin", 409},
		{"GET /api/v1/plugins/p/x", "operator", "admin", 404},
		{"GET /debug/pprof/heap", "operator", "admin", 200},
		{"GET /api/v1/connections/trace?user=ann&duration=1ms", "monitor", "operator", 200},
	} {
		n.expect(401, c.request)
		n.expect(401, c.request, bearer("wrong"))
		n.expect(403, c.request, bearer(c.denied))
		n.expect(c.status, c.request, bearer(c.allowed))
	}
	n.expect(200, "GET /readyz")
	for login, status := range map[string]int{"ann:member-of-ops": 200, "ann:member-of-admin": 403, "admin:": 401, "busy:x": 503} {
		n.expect(status, "GET /api/v1/queues", basic(login))
	}
	n.expect(403, `POST /api/v1/login {"user":"group:ops","password":"member-of-x"}`)
}

func TestRolesDistinguishKindsOfCredentials(t *testing.T) {
	n := serve(t, nil, secured, func(o *admin.Options) { o.Access.Roles.Admin = []string{"ann", "jwt:bob", "cert:eve", "user:a:b"} })
	for user, want := range map[string]struct{ password, jwt int }{
		"ann": {200, 403}, "bob": {403, 200}, "jwt:bob": {403, 403}, "eve": {403, 403}, "cert:eve": {403, 403}, "a:b": {200, 403},
	} {
		n.expect(want.password, `POST /api/v1/login {"user":"`+user+`","password":"member-of-x"}`)
		n.expect(want.jwt, `POST /api/v1/login {"user":"`+user+`","password":"member-of-jwt"}`)
	}
}

func TestStaticTokenNeverReachesAuthenticators(t *testing.T) {
	n := serve(t, nil, secured)
	n.expect(200, "GET /api/v1/node", basic("secret-monitor:"))
	n.expect(200, "GET /api/v1/node", basic("anyone:secret-monitor"))
}

func TestUserNameIsNotTrustedWithoutAuthenticator(t *testing.T) {
	n := serve(t, nil, func(o *admin.Options) { o.Access = testAccess() })
	n.expect(401, "GET /api/v1/node", basic("admin:x"))
}

func TestMetricsListenerServesNothingElse(t *testing.T) {
	n := listen(t, serve(t, nil, secured, func(o *admin.Options) { o.Console = true }).server.ServeMetrics)
	n.expect(200, "GET /metrics")
	n.expect(200, "GET /readyz")
	for _, path := range []string{"/", "/console/", "/api/v1/node", "/debug/pprof/"} {
		// Bypass http.DefaultClient, which validates responses against the OpenAPI document of the admin listener.
		res, err := new(http.Client).Get(strings.Replace(n.base, "//", "//:secret-admin@", 1) + path)
		if err != nil {
			t.Fatal(err)
		}
		_ = res.Body.Close()
		if res.StatusCode != 404 {
			t.Errorf("GET %s = %d, want 404", path, res.StatusCode)
		}
	}
}

func TestConsoleSessionResistsForgery(t *testing.T) {
	n := start(t, secured)
	const login, create = `{"password":"secret-operator"}`, `POST /api/v1/queues {"name":"q"}`
	n.expect(403, "POST /api/v1/login "+login, "Origin: http://evil.example")
	n.expect(400, "POST /api/v1/login "+login, "Content-Type: text/plain")
	cookie, csrf := n.logIn(login)
	_, otherCSRF := n.logIn(login)
	n.expect(403, create, cookie)
	n.expect(403, create, cookie, otherCSRF)
	n.expect(401, create, csrf)
	n.expect(201, create, cookie, csrf)
	n.expect(204, "DELETE /api/v1/login", cookie, csrf)
	n.expect(401, "GET /api/v1/queues", cookie)
}

func TestRevocationEndsSessionsAndLongPolls(t *testing.T) {
	changed := testAccess()
	changed.Tokens[0].Secret = "another"
	lowered := testAccess()
	lowered.Tokens[0].Role = "monitor"
	n := start(t, secured)
	n.expect(201, `POST /api/v1/queues {"name":"q"}`, bearer("admin"))
	for _, next := range []configs.Admin{changed, lowered, {}} {
		cookie, csrf := n.logIn(`{"password":"secret-operator"}`)
		done := make(chan struct{})
		go func() {
			defer close(done)
			n.expect(401, `POST /api/v1/queues/q/receive {"wait":"20s"}`, cookie, csrf)
		}()
		for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
			if _, body := n.expect(200, "GET /api/v1/queues/q", bearer("admin")); strings.Contains(body, `"waiters":1`) {
				break
			}
		}
		n.server.SetAccess(next)
		<-done
		n.expect(401, "GET /api/v1/queues")
		n.server.SetAccess(testAccess())
		n.expect(401, "GET /api/v1/queues", cookie)
	}
}

func TestRelayKeepsIdentityAndAuditsOnce(t *testing.T) {
	log := &auditLog{t: t}
	audited := log.attach
	primary := start(t, secured, audited)
	relay := listen(t, primary.server.ServeRelay)
	standby, unsecured := serve(t, nil, secured, audited, follows(relay.base)), serve(t, nil, audited, follows(relay.base))

	cookie, csrf := standby.logIn(`{"user":"ann","password":"member-of-ops"}`)
	standby.expect(201, `POST /api/v1/queues {"name":"q"}`, cookie, csrf)
	const remove, forged = "DELETE /api/v1/queues/q", "Leasemq-Relayed: user=admin&token_role=admin"
	primary.expect(401, remove, forged)
	standby.expect(401, remove, forged)
	unsecured.expect(503, remove, forged)
	unsecured.expect(401, "GET /api/v1/queues", "Connection: Leasemq-Relayed")
	relay.expect(401, remove, "Leasemq-Relayed: 1") // this value identifies no user
	relay.expect(200, "GET /api/v1/node")           // a request without Leasemq-Relayed counts as the other node's own request
	standby.expect(403, remove, bearer("monitor"))
	unsecured.expect(204, remove, bearer("operator"))
	standby.expect(404, remove, bearer("operator"))

	log.want(
		"login user=ann action=login resource=console method=password",
		"changed user=ann action=queue.create resource=q",
		"login user=token:monitor action=login resource=api method=token",
		`denied user=token:monitor action=queue.delete resource=q reason="token:monitor needs the operator role in admin.tokens"`,
		"login user=token:operator action=login resource=api method=token", // at the primary
		"changed user=token:operator action=queue.delete resource=q",
		"login user=token:operator action=login resource=api method=token", // at the standby
	)
}

func TestRelayedRequestGetsTheLowerRoleOfBothNodes(t *testing.T) {
	primary := start(t, secured)
	primary.server.SetRoles(map[string]string{"monitor": "admin"})
	relay := listen(t, primary.server.ServeRelay)
	headers := make(chan string, 1)
	recorder := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		headers <- "Leasemq-Relayed: " + r.Header.Get("Leasemq-Relayed")
		panic(http.ErrAbortHandler)
	}))
	defer recorder.Close()
	standby := serve(t, nil, secured, follows(recorder.URL))
	cookie, _ := standby.logIn(`{"user":"monitor","password":"member-of-x"}`)
	standby.expect(503, "GET /api/v1/queues", cookie)
	for header, want := range map[string]string{<-headers: "monitor", "Leasemq-Relayed: user=operator&max_role=admin": "operator"} {
		if _, body := relay.expect(200, "GET /api/v1/login", header); !strings.Contains(body, `"role":"`+want) {
			t.Errorf("identity with %q = %s, want the role %s", header, body, want)
		}
	}
}

// Only the standby knows which credential a console session was started with.
func TestRevocationEndsARelayedUpload(t *testing.T) {
	started, received := make(chan struct{}), make(chan error)
	primary := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		close(started)
		_, err := io.ReadAll(r.Body)
		received <- err
	}))
	defer primary.Close()
	standby := serve(t, nil, secured, follows(primary.URL))
	cookie, csrf := standby.logIn(`{"password":"secret-admin"}`)
	conn, err := net.Dial("tcp", strings.TrimPrefix(standby.base, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprintf(conn, "POST /api/v1/users HTTP/1.1\r\nHost: %s\r\nContent-Type: application/json\r\n"+
		"%s\r\n%s\r\nContent-Length: 2\r\n\r\n{", conn.RemoteAddr(), cookie, csrf)
	<-started

	rotated := testAccess()
	rotated.Tokens = []configs.AdminToken{{Name: "admin", Role: "admin", Secret: "another-secret"}}
	standby.server.SetAccess(rotated)
	fmt.Fprint(conn, "}")
	if <-received == nil {
		t.Error("the primary has received the whole request")
	}
	if status, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(status, " 401 ") {
		t.Errorf("got %q, %v; want status 401", status, err)
	}
}
