package node_test

import (
	"context"
	"log/slog"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/node/offline"
	"github.com/leasemq/broker/plugins"
)

// refusingAuthenticator is a plugin that admits nobody.
type refusingAuthenticator struct{ named }

func (refusingAuthenticator) Authenticate(context.Context, plugins.Credentials) (core.Principal, error) {
	return core.Principal{}, plugins.ErrUnauthenticated
}

// disableCheck does what 'broker store disable-check' does.
func disableCheck(t *testing.T, dir string, kind definitions.Kind) {
	t.Helper()
	check := definitions.ClientCheck{Kind: kind}
	wasOn, err := offline.DisableCheck(dir, check, slog.New(slog.DiscardHandler), func() error { return nil })
	if err != nil || !wasOn {
		t.Fatalf("DisableCheck(%s) = %v, %v; want true", kind, wasOn, err)
	}
}

func TestBrokerStaysClosedWithoutTheSettingsOfItsLogins(t *testing.T) {
	ca := newAuthority(t, "ca")
	for name, options := range map[string][]broker.Option{
		"password":      {broker.Set("users", "[{name: ann, password: p}]")},
		"login service": {broker.Set("httpauth.url", refusingService(t))},
		"JWT": {
			broker.Set("jwt.jwks_url", refusingService(t)), broker.Set("jwt.issuer", "me"), broker.Set("jwt.audience", "you"),
		},
		"plugin": {broker.WithPlugins(append(broker.Standard(), echoFrontend{"echo"}, refusingAuthenticator{"own"})...)},
		"certificate": {broker.Set("mqtt.tls_listen", ":0"), broker.Edit(func(c *configs.Config) {
			c.TLS = tlsFiles(t, ca, 1)
			c.Listeners["mqtt_tls"] = configs.Listener{ClientCAFile: c.TLS.CertFile, Identity: "certificate"}
		})},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			n := runEveryListener(t, append(options, broker.Data(dir))...)
			backup := backUp(t, n, "b").Path
			noError(t, n.Close())
			for _, data := range []string{backup, dir, dir} {
				n = runEveryListener(t, broker.Data(data))
				wantSecured(t, n)
				noError(t, n.Close())
			}

			disableCheck(t, dir, definitions.KindUser)
			n = runEveryListener(t, broker.Data(dir))
			wantAnonymousAdmin(t, n, 200)
			_ = dialWire(t, n.Addr("stomp")).exchange(anonymousSTOMP, "CONNECTED").Close()
		})
	}
}

func TestAdminAPIStaysClosedWithoutTheSettingsOfItsLogins(t *testing.T) {
	const tokens = "[{name: a, role: admin, secret: 0123456789abcdef}]"
	for name, start := range map[string]func(*testing.T, broker.Option) *broker.Node{
		"token": func(t *testing.T, data broker.Option) *broker.Node {
			return run(t, data, broker.Set("admin.tokens", tokens))
		},
		"reloaded token": func(t *testing.T, data broker.Option) *broker.Node {
			n := run(t, data)
			reloadWith(t, n, "admin.tokens", tokens)
			return n
		},
		"single sign-on": func(t *testing.T, data broker.Option) *broker.Node {
			return run(t, data, broker.Set("admin.roles.admin", "oidc:ann"),
				broker.Set("admin.oidc.issuer", refusingService(t)), broker.Set("admin.oidc.client_id", "mq"),
				broker.Set("admin.oidc.redirect_urls", "http://127.0.0.1/console/"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			noError(t, start(t, broker.Data(dir)).Close())
			n := runEveryListener(t, broker.Data(dir))
			wantAnonymousAdmin(t, n, 401)
			awaitAdmin(t, n, "/api/v1/users", 200, "") // with the local token
			_ = dialWire(t, n.Addr("stomp")).exchange(anonymousSTOMP, "CONNECTED").Close()
			noError(t, n.Close())

			disableCheck(t, dir, definitions.KindRole)
			wantAnonymousAdmin(t, runEveryListener(t, broker.Data(dir)), 200)
		})
	}
}

func TestClusterStaysClosedWithoutItsLoginService(t *testing.T) {
	dir := t.TempDir()
	service := broker.Set("httpauth.url", refusingService(t))
	c := startClusterIn(t, dir, service, service, service)
	awaitAdmin(t, c.nodes[0], "/api/v1/users", 200, "")
	for i := range c.nodes {
		c.stop(i)
	}

	c.perNode = nil
	for i := range c.nodes {
		c.start(i)
	}
	for _, n := range c.nodes {
		if status, body := get(t, "http://"+n.Addr("admin")+"/api/v1/cluster"); status != 401 {
			t.Errorf("an anonymous request got %d %.200s", status, body)
		}
		awaitAdmin(t, n, "/api/v1/users", 200, "")
	}
	for _, n := range c.nodes[:2] {
		dialWire(t, n.Addr("stomp")).exchange(anonymousSTOMP, "ERROR").awaitClose()
	}
}
