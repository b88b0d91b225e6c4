package httpauth

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

func start(t *testing.T, timeout time.Duration, handler http.HandlerFunc) *Plugin {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	p := New()
	p.config.URL, p.config.Token, p.config.CacheTTL = server.URL, "token", time.Hour
	plugintest.Init(t, p)
	p.service.Load().Timeout = timeout
	return p
}

func expect(t *testing.T, p *Plugin, c plugins.Credentials, want error) {
	t.Helper()
	if _, err := p.Authenticate(t.Context(), c); !errors.Is(err, want) {
		t.Errorf("login with %+v: got %v, want %v", c, err, want)
	}
}

func TestOnlyAnExplicitApprovalAdmitsTheClient(t *testing.T) {
	for _, c := range []struct {
		status int
		body   string
		want   error
	}{
		{200, `{"allow":true}`, nil},
		{200, `{"allow":false}`, plugins.ErrUnauthenticated},
		{200, `{}`, plugins.ErrUnauthenticated},
		{200, `{"allow":true,"expires_at":1}`, plugins.ErrUnauthenticated},
		{200, `{"allow":true,"expires_at":4000000000.5}`, nil},
		{200, `{"allow":true,"expires_at":4000000000000}`, plugins.ErrUnavailable},
		{403, `{"allow":true}`, plugins.ErrUnauthenticated},
		{200, `{"allow":true,"groups":1}`, plugins.ErrUnavailable},
		{200, `<html>`, plugins.ErrUnavailable},
		{200, ``, plugins.ErrUnavailable},
		{307, `{"allow":true}`, plugins.ErrUnavailable},
		{500, `{"allow":true}`, plugins.ErrUnavailable},
	} {
		p := start(t, time.Minute, func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(c.status)
			_, _ = io.WriteString(w, c.body)
		})
		expect(t, p, plugins.Credentials{User: "ann", Password: c.body}, c.want)
	}
}

func TestSlowServiceFailsClosed(t *testing.T) {
	p := start(t, 20*time.Millisecond, func(http.ResponseWriter, *http.Request) { <-t.Context().Done() })
	expect(t, p, plugins.Credentials{User: "ann"}, plugins.ErrUnavailable)
	expect(t, p, plugins.Credentials{}, plugins.ErrSkip)
	expect(t, p, plugins.Credentials{Password: "\xff"}, plugins.ErrUnauthenticated)
}

func TestCacheCoversIdenticalLoginsUntilExpiryOrReload(t *testing.T) {
	p := start(t, time.Minute, func(w http.ResponseWriter, r *http.Request) {
		const want = `{"user":"ann","password":"x","client_id":"d","protocol":"mqtt","address":"192.0.2.1"}`
		if body, _ := io.ReadAll(r.Body); string(body) == want && r.Header.Get("Authorization") == "Bearer token" {
			_, _ = io.WriteString(w, `{"allow":true,"user":"Ann","groups":["ops"],"expires_at":4000000000}`)
		}
	})
	ann := plugins.Credentials{User: "ann", Password: "x", ClientID: "d", Protocol: "mqtt", Remote: &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)}}
	s := p.service.Load()
	loginThenBreakService := func(ttl time.Duration) {
		s.Token, s.CacheTTL = "token", ttl
		got, err := p.Authenticate(t.Context(), ann)
		if err != nil || got.Name != "Ann" || !slices.Equal(got.Groups, []string{"ops"}) || got.Expires != 4e12 {
			t.Fatalf("Authenticate = %+v, %v; want user Ann in group ops, with the expiry time that the service sent", got, err)
		}
		s.Token = "wrong"
		time.Sleep(time.Millisecond)
	}
	loginThenBreakService(time.Nanosecond)
	expect(t, p, ann, plugins.ErrUnavailable)
	loginThenBreakService(time.Hour)
	expect(t, p, ann, nil)
	guess := ann
	guess.Password = "y"
	expect(t, p, guess, plugins.ErrUnavailable)
	if p.Reload(&s.Config) != nil || p.Reload(&Config{}) == nil {
		t.Error("Reload rejected the current settings or accepted empty ones; it must reject empty settings because they would disable the plugin")
	}
	expect(t, p, ann, plugins.ErrUnavailable)
}

func TestAccessSettingsFollowAReload(t *testing.T) {
	p := start(t, time.Minute, http.NotFound)
	const url = "https://other.example"
	err := p.Reload(&Config{URL: url})
	if _, got := plugins.AccessSource(p).AccessSettings(); err != nil || !slices.Equal(got, []string{url}) {
		t.Errorf("after Reload: AccessSettings = %q, reload error %v; want only the URL %q", got, err, url)
	}
}

func respondWithGroups(n int) http.HandlerFunc {
	groups := strings.Repeat(`,"CN=Team,OU=Groups,OU=Departments,DC=example,DC=org"`, n)[1:]
	return func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"allow":true,"groups":[`+groups+`]}`)
	}
}

func TestResponseWithManyGroups(t *testing.T) {
	ann := plugins.Credentials{User: "ann"}
	if got, err := start(t, time.Minute, respondWithGroups(400)).Authenticate(t.Context(), ann); len(got.Groups) != 400 {
		t.Errorf("got %d groups and the error %v, want 400 groups", len(got.Groups), err)
	}
	_, err := start(t, time.Minute, respondWithGroups(30_000)).Authenticate(t.Context(), ann)
	if !errors.Is(err, plugins.ErrUnavailable) || !strings.Contains(err.Error(), "larger than 1 MiB") {
		t.Errorf("got %v, want an error that names the limit", err)
	}
}

func TestCacheLimitsTheMemoryOfGroups(t *testing.T) {
	p := start(t, time.Minute, respondWithGroups(15_000))
	for i := range 40 {
		expect(t, p, plugins.Credentials{User: "ann", ClientID: strconv.Itoa(i)}, nil)
	}
	s := p.service.Load()
	total := 0
	for _, entry := range s.cache {
		total += groupBytes(entry.principal)
	}
	if total != s.cachedBytes || total > maxCachedBytes || total < maxCachedBytes/2 {
		t.Errorf("the cache holds %d bytes and counts %d, want nearly %d", total, s.cachedBytes, maxCachedBytes)
	}
}
