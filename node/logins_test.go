package node_test

import (
	"context"
	"encoding/json/v2"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/coder/websocket"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/localtoken"
	"github.com/leasemq/broker/plugins"
)

const (
	anonymousSTOMP = "CONNECT\naccept-version:1.2\n\n\x00"
	anonymousMQTT  = "\x10\x0f\x00\x04MQTT\x04\x00\x00\x00\x00\x03dev" // with a persistent session
	mqttAccepted   = "\x20\x02\x00\x00"
)

// echoFrontend is a plugin that checks no logins.
type echoFrontend struct{ named }

func (echoFrontend) Listeners() []plugins.Listener {
	return []plugins.Listener{{Name: "echo", Address: "127.0.0.1:0"}, {Name: "echo_open", Address: "127.0.0.1:0"}}
}

func (echoFrontend) Serve(ctx context.Context, _ plugins.Broker, listeners map[string]net.Listener) error {
	var serving sync.WaitGroup
	for _, ln := range listeners {
		context.AfterFunc(ctx, func() { _ = ln.Close() })
		serving.Go(func() {
			for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
				context.AfterFunc(ctx, func() { _ = c.Close() })
				serving.Go(func() { _, _ = io.Copy(c, c) })
			}
		})
	}
	serving.Wait()
	return nil
}

// runEveryListener starts a node with all plain listeners. Only stomp_ws and echo_open have allow_anonymous.
func runEveryListener(t *testing.T, options ...broker.Option) *broker.Node {
	t.Helper()
	return run(t, append([]broker.Option{
		broker.WithPlugins(append(broker.Standard(), echoFrontend{"echo"})...),
		broker.Set("openwire.listen", ":0"), broker.Set("amqp.listen", ":0"), broker.Set("admin.metrics_listen", ":0"),
		broker.Set("listeners", "{stomp_ws: {allow_anonymous: true}, echo_open: {allow_anonymous: true}}"),
		broker.Set("queues", "{q: {}}"),
	}, options...)...)
}

func dialWebSocket(t *testing.T, address, protocol string, kind websocket.MessageType) *wireClient {
	t.Helper()
	ws, _, err := websocket.Dial(t.Context(), "ws://"+address+"/", &websocket.DialOptions{
		Subprotocols: []string{protocol}, HTTPClient: new(http.Client),
	})
	noError(t, err)
	return newWireClient(t, websocket.NetConn(t.Context(), ws, kind))
}

// wantAnonymousAdmin checks the status of requests without credentials.
func wantAnonymousAdmin(t *testing.T, n *broker.Node, want int) {
	t.Helper()
	for _, path := range []string{"/api/v1/queues/q/messages", "/api/v1/users", "/metrics", "/api/jolokia/version"} {
		if status, body := get(t, "http://"+n.Addr("admin")+path); status != want {
			t.Errorf("anonymous GET %s = %d %.200s, want %d", path, status, body, want)
		}
	}
}

// wantSecured checks that a node from runEveryListener admits anonymous clients only where it is meant to.
func wantSecured(t *testing.T, n *broker.Node) {
	t.Helper()
	postAWS(t, n, 403, "/?Action=ListQueues", "")
	postAWS(t, n, 403, "/?Action=ListQueues", "", "Key", "x:x")
	postAWS(t, n, 403, "/?Action=ListTopics&Version=2010-03-31", "")
	dialWire(t, n.Addr("stomp")).exchange(anonymousSTOMP, "ERROR").awaitClose()
	for _, c := range []*wireClient{
		dialWire(t, n.Addr("mqtt")), dialWebSocket(t, n.Addr("mqtt_ws"), "mqtt", websocket.MessageBinary),
	} {
		if code, _ := c.exchange(anonymousMQTT, "\x20\x02\x00").reader.ReadByte(); code == 0 {
			t.Error("an anonymous MQTT client was admitted")
		}
		_ = c.Close()
	}
	amqp := dialWire(t, n.Addr("amqp")).exchange("AMQP\x03\x01\x00\x00", "PLAIN")
	if rest, _ := amqp.reader.Peek(amqp.reader.Buffered()); strings.Contains(string(rest), "ANONYMOUS") {
		t.Error("AMQP offers anonymous logins")
	}
	_ = amqp.Close()
	if c, err := openwiretest.Connect(dialWire(t, n.Addr("openwire")).Conn, wire.ConnectionInfo{ConnectionID: "c", ClientID: "c"}); err == nil {
		_ = c.Close()
		t.Error("an anonymous OpenWire client was admitted")
	}
	dialWire(t, n.Addr("echo")).awaitClose()
	wantAnonymousAdmin(t, n, 401)

	_ = dialWire(t, n.Addr("echo_open")).exchange("hello", "hello").Close()
	_ = dialWebSocket(t, n.Addr("stomp_ws"), "v12.stomp", websocket.MessageText).exchange(anonymousSTOMP, "CONNECTED").Close()
	for _, public := range []string{n.Addr("admin") + "/readyz", n.Addr("admin") + "/console/", n.Addr("metrics") + "/metrics"} {
		if status, _ := get(t, "http://"+public); status != 200 {
			t.Errorf("GET %s = %d, want 200", public, status)
		}
	}
	awaitAdmin(t, n, "/api/v1/node", 200, `"logins":true,"access_keys":true,"acl":false,"admin_logins":true`)
}

// changeDefinitions posts a confirmed change to the admin API.
func changeDefinitions(t *testing.T, n *broker.Node, path, body string) (out adminapi.Outcome) {
	t.Helper()
	status, text := callAdmin(t, n, "POST", "/api/v1/"+path+"?discard=true", body)
	if status >= 300 || json.Unmarshal([]byte(text), &out) != nil {
		t.Fatalf("POST %s = %d %s", path, status, text)
	}
	return out
}

func statusAs(t *testing.T, n *broker.Node, user, password string) int {
	t.Helper()
	status, _ := get(t, "http://"+url.UserPassword(user, password).String()+"@"+n.Addr("admin")+"/api/v1/users")
	return status
}

func TestFirstCredentialClosesEveryListener(t *testing.T) {
	users := filepath.Join(t.TempDir(), "users")
	writeUsers(t, users, "ann", "p")
	for name, c := range map[string]struct{ path, body, setting, value string }{
		"user":          {path: "users", body: `{"name":"ann"}`},
		"key":           {path: "access-keys", body: `{"id":"k"}`},
		"imported user": {path: "definitions", body: `{"version":1,"users":[{"name":"ann","has_password":true}]}`},
		"imported key":  {path: "definitions", body: `{"version":1,"access_keys":["k"]}`},
		"reloaded user": {setting: "users_file", value: users},
		"reloaded key":  {setting: "sqs.access_keys", value: "[{id: k, secret: s}]"},
	} {
		t.Run(name, func(t *testing.T) {
			n := runEveryListener(t)
			wantAnonymousAdmin(t, n, 200)
			cutOff := []*wireClient{
				dialWire(t, n.Addr("stomp")).exchange(anonymousSTOMP, "CONNECTED"),
				dialWebSocket(t, n.Addr("mqtt_ws"), "mqtt", websocket.MessageBinary).exchange(anonymousMQTT, mqttAccepted),
				dialWire(t, n.Addr("echo")).exchange("hello", "hello"),
			}
			bystander := dialWebSocket(t, n.Addr("stomp_ws"), "v12.stomp", websocket.MessageText).exchange(anonymousSTOMP, "CONNECTED")
			defer bystander.Close()
			poll := dialWire(t, n.Addr("sqs")).exchange(
				"GET /000000000000/q?Action=ReceiveMessage&WaitTimeSeconds=20 HTTP/1.1\r\nHost: localhost\r\n\r\n", "")
			awaitAdmin(t, n, "/api/v1/queues/q/consumers", 200, `"sqs"`)
			adminPoll := dialWire(t, n.Addr("admin")).exchange("GET /api/v1/topics/watch?filter=t HTTP/1.1\r\nHost: localhost\r\n"+
				"Connection: close\r\n\r\n", "200 OK")

			if c.setting != "" {
				reloadWith(t, n, c.setting, c.value)
			} else {
				out := changeDefinitions(t, n, c.path, c.body)
				effects := strings.Join(out.Effects, "\n")
				for _, want := range []string{"login: sqs, stomp, mqtt, mqtt_ws, openwire, amqp, echo;", `"mqtt/dev"`, "closed: 3"} {
					if !strings.Contains(effects, want) {
						t.Errorf("the effects lack %s:\n%s", want, effects)
					}
				}
				if out.AdminLogin == nil || statusAs(t, n, out.AdminLogin.User, out.AdminLogin.Password) != 200 {
					t.Errorf("the admin login %+v does not work", out.AdminLogin)
				}
			}

			for _, c := range append(cutOff, adminPoll) {
				c.awaitClose()
			}
			poll.exchange("", "403 Forbidden")
			bystander.exchange("SEND\ndestination:/queue/q\nreceipt:r\n\n\x00", "RECEIPT")
			wantSecured(t, n)
		})
	}
}

func TestBrokerThatStartsWithCredentialsIsSecured(t *testing.T) {
	empty := filepath.Join(t.TempDir(), "users")
	writeUsers(t, empty)
	ca := newAuthority(t, "ca")
	for name, options := range map[string][]broker.Option{
		"password":            {broker.Set("users", "[{name: ann, password: p}]")},
		"empty password file": {broker.Set("users_file", empty)},
		"access key":          {broker.Configure(withKeys)},
		"login service":       {broker.Set("httpauth.url", refusingService(t))},
		"certificate": {broker.Set("mqtt.tls_listen", ":0"), broker.Edit(func(c *configs.Config) {
			c.TLS = tlsFiles(t, ca, 1)
			c.Listeners["mqtt_tls"] = configs.Listener{ClientCAFile: c.TLS.CertFile, Identity: "certificate"}
		})},
		"only a monitor": {broker.Configure(withKeys), broker.Set("admin.tokens", "[{name: m, role: monitor, secret: 0123456789abcdef}]")},
	} {
		t.Run(name, func(t *testing.T) { wantSecured(t, runEveryListener(t, options...)) })
	}
}

// refusingService returns the URL of a login service that admits nobody.
func refusingService(t *testing.T) string {
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(401) }))
	t.Cleanup(service.Close)
	return service.URL
}

func TestRestoredCredentialsSecureTheBroker(t *testing.T) {
	original := run(t, broker.Data(t.TempDir()))
	login := changeDefinitions(t, original, "users", `{"name":"ann"}`).AdminLogin
	n := runEveryListener(t, broker.Data(backUp(t, original, "b").Path))
	wantSecured(t, n)
	if status := statusAs(t, n, login.User, login.Password); status != 200 {
		t.Errorf("the restored admin login got status %d", status)
	}
}

func TestAdminTokensAndDevelopmentModeCloseNoOtherListener(t *testing.T) {
	n := runEveryListener(t, broker.Set("admin.tokens", "[{name: a, role: admin, secret: 0123456789abcdef}]"))
	postAWS(t, n, 200, "/?Action=ListQueues", "")
	_ = dialWire(t, n.Addr("stomp")).exchange(anonymousSTOMP, "CONNECTED").Close()

	n = runEveryListener(t, broker.Set("dev", "true"))
	if login := changeDefinitions(t, n, "users", `{"name":"ann"}`).AdminLogin; login != nil {
		t.Errorf("development mode added the administrator %s", login.User)
	}
	postAWS(t, n, 200, "/?Action=ListQueues", "")
	_ = dialWire(t, n.Addr("echo")).exchange("hello", "hello").Close()
	wantAnonymousAdmin(t, n, 200)

	n = runEveryListener(t, broker.Set("dev", "true"), broker.Configure(withKeys))
	_ = dialWire(t, n.Addr("stomp")).exchange(anonymousSTOMP, "CONNECTED").Close()
}

func TestReloadClosesAListenerWithoutLogins(t *testing.T) {
	n := runEveryListener(t, broker.Configure(withKeys))
	connected := dialWire(t, n.Addr("echo_open")).exchange("hello", "hello")
	reloadWith(t, n, "listeners", "{stomp_ws: {allow_anonymous: true}}")
	connected.awaitClose()
	dialWire(t, n.Addr("echo_open")).awaitClose()
}

func TestFirstAdministratorTakesNoUsersName(t *testing.T) {
	n := run(t)
	login := changeDefinitions(t, n, "users", `{"name":"broker-admin","password":"p"}`).AdminLogin
	if login.User != "broker-admin-2" || statusAs(t, n, "broker-admin", "p") != 403 {
		t.Errorf("the administrator is %q, want a new name and no role for the existing user", login.User)
	}
	if again := changeDefinitions(t, n, "users", `{"name":"bob"}`).AdminLogin; again != nil {
		t.Errorf("the second user added the administrator %s", again.User)
	}
	if extra := changeDefinitions(t, run(t), "users", `{"name":"ann","role":"admin"}`).AdminLogin; extra != nil {
		t.Errorf("a first user with the admin role added the administrator %s", extra.User)
	}
}

// localTokenOf returns the path and the content of the token file that a node names.
func localTokenOf(t *testing.T, n *broker.Node) (path, token string) {
	t.Helper()
	res, err := http.Get("http://" + n.Addr("admin") + "/api/v1/node")
	noError(t, err)
	defer res.Body.Close()
	path = localtoken.Path(res)
	content, _ := os.ReadFile(path)
	return path, strings.TrimSpace(string(content))
}

func TestLocalTokenLastsUntilThereIsAnAdministrator(t *testing.T) {
	for name, storage := range map[string]broker.Option{"disk": broker.Data(t.TempDir()), "memory": broker.Memory()} {
		t.Run(name, func(t *testing.T) {
			wantRemoved := func(path string) {
				t.Helper()
				if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
					t.Errorf("the token file remains: %v", err)
				}
			}
			n := run(t, storage, broker.Configure(withKeys))
			path, token := localTokenOf(t, n)
			info, err := os.Stat(path)
			noError(t, err)
			if runtime.GOOS != "windows" && info.Mode().Perm() != 0o600 {
				t.Errorf("the token file has mode %v", info.Mode())
			}
			noError(t, n.Close())
			wantRemoved(path)

			n = run(t, storage, broker.Configure(withKeys))
			if status := statusAs(t, n, "", token); status != 401 {
				t.Errorf("the token of the previous start got status %d", status)
			}
			path, token = localTokenOf(t, n)
			changeDefinitions(t, n, "users", `{"name":"ann","password":"p","role":"admin"}`)
			wantRemoved(path)
			if statusAs(t, n, "", token) != 401 || statusAs(t, n, "ann", "p") != 200 {
				t.Error("the administrator has not replaced the token")
			}

			applyOps(t, n, disableOp("ann"))
			awaitAdmin(t, n, "/api/v1/users", 200, "ann")
		})
	}
}

// As with --memory on a read-only root.
func TestBrokerThatCannotWriteATokenServesClients(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	t.Setenv("TMPDIR", missing)
	t.Setenv("TMP", missing)
	var log logs
	n := run(t, broker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))), broker.Set("users", "[{name: ann, password: p}]"))
	_ = stompAs(t, n, "ann", "").exchange("SEND\ndestination:/queue/q\nreceipt:r\n\n\x00", "RECEIPT").Close()
	awaitAdmin(t, n, "/api/v1/queues", 401, "admin.tokens")
	if len(log.lines("admin.tokens")) != 1 || statusAs(t, n, "", "") != 401 {
		t.Errorf("want a locked admin API and one line that names admin.tokens, got:\n%s", log.String())
	}
	reloadWith(t, n, "admin.tokens", "[{name: a, role: admin, secret: 0123456789abcdef}]")
	if status := statusAs(t, n, "", "0123456789abcdef"); status != 200 {
		t.Errorf("the configured token got status %d", status)
	}
}

func TestFirstCredentialSecuresEveryNodeOfACluster(t *testing.T) {
	c := startCluster(t)
	for _, n := range c.nodes {
		awaitAdmin(t, n, "/api/v1/users", 200, "")
	}
	login := changeDefinitions(t, c.nodes[1], "access-keys", `{"id":"k"}`).AdminLogin
	for _, n := range c.nodes {
		eventually(t, "the admin login works", func() bool { return statusAs(t, n, login.User, login.Password) == 200 })
		eventually(t, "the node is locked", func() bool {
			status, _ := get(t, "http://"+n.Addr("admin")+"/api/v1/cluster")
			return status == 401
		})
		awaitAdmin(t, n, "/api/v1/users", 200, login.User) // with this node's local token
	}
	for _, n := range c.nodes[:2] {
		dialWire(t, n.Addr("stomp")).exchange(anonymousSTOMP, "ERROR").awaitClose()
	}

	// A node that restarts without a quorum has no users, but is neither open nor closed to its operator.
	for i := range c.nodes {
		c.stop(i)
	}
	c.start(0)
	if status, body := get(t, "http://"+c.nodes[0].Addr("admin")+"/api/v1/cluster"); status != 401 {
		t.Errorf("an anonymous request got %d %.200s", status, body)
	}
	awaitAdmin(t, c.nodes[0], "/api/v1/cluster", 200, "")
}
