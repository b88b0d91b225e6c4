package pluginhost

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/plugins"
)

// probe is a frontend, and an authenticator that accepts every user. It panics in the hook that panicIn names.
type probe struct {
	name    string
	panicIn string
	closed  *[]string
}

func (p probe) enter(hook string) error {
	if hook == p.panicIn {
		panic("boom")
	}
	return nil
}

func (p probe) Name() string                { return p.name }
func (probe) Config() any                   { return nil }
func (p probe) Init(plugins.Host) error     { return p.enter("Init") }
func (probe) Listeners() []plugins.Listener { return nil }

func (p probe) Serve(context.Context, plugins.Broker, map[string]net.Listener) error {
	return p.enter("Serve")
}

func (p probe) Authenticate(_ context.Context, c plugins.Credentials) (core.Principal, error) {
	return core.Principal{Name: c.User}, p.enter("Authenticate")
}

func (p probe) Close() error {
	*p.closed = append(*p.closed, p.name)
	return p.enter("Close")
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("error = %v, want %q", err, want)
	}
}

func newSet(t *testing.T, list ...plugins.Plugin) *Set {
	t.Helper()
	check(t, Validate(list))
	s, err := New(configs.Default(), list, slog.New(slog.DiscardHandler))
	check(t, err)
	return s
}

func TestInitializedPluginsCloseOnceDespitePanics(t *testing.T) {
	var closed []string
	s := newSet(t, probe{"a", "", &closed}, probe{"b", "Close", &closed}, probe{"c", "Init", &closed})
	wantError(t, s.Init(plugins.Host{}, Clients{}), "plugin c: panic in Init")
	wantError(t, s.Close(), "plugin b: panic in Close")
	check(t, s.Close())
	if want := []string{"b", "a"}; !slices.Equal(closed, want) {
		t.Errorf("closed %q, want %q", closed, want)
	}
}

func TestNodeCanRefuseLoginsThatAPluginAccepts(t *testing.T) {
	s := newSet(t, probe{name: "a"})
	check(t, s.Init(plugins.Host{Audit: audit.New(slog.DiscardHandler)}, Clients{
		Disabled:          func(user string) bool { return user == "bob" },
		PrepareAdminLogin: func(context.Context) error { return errors.New("no primary") },
	}))
	for _, c := range []struct {
		protocol, user string
		want           error
	}{
		{"line", "ann", nil},
		{"line", "bob", plugins.ErrUnauthenticated},
		{"admin", "ann", plugins.ErrUnavailable},
	} {
		_, err := s.Admin().Auth.Authenticate(t.Context(), plugins.Credentials{Protocol: c.protocol, User: c.user})
		if !errors.Is(err, c.want) {
			t.Errorf("login of %s over %s: %v, want %v", c.user, c.protocol, err, c.want)
		}
	}
}

func TestGroupReportsAFrontendThatStopsEarly(t *testing.T) {
	for panicIn, want := range map[string]string{"": "Serve returned before the term ended", "Serve": "panic in Serve"} {
		frontend := probe{name: "a", panicIn: panicIn}
		g := NewGroup()
		g.Go(func(ctx context.Context) { <-ctx.Done() })
		g.Serve(newSet(t, frontend).Enabled()[0], frontend, nil, nil)
		wantError(t, <-g.Failed(), want)
		g.Stop()
		<-Stopped(g)
	}
}
