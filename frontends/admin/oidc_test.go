package admin_test

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json/v2"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/coreos/go-oidc/v3/oidc/oidctest"
	"golang.org/x/oauth2"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

const (
	consoleURL = "https://example.org/mq/console/"
	startOIDC  = `POST /api/v1/oidc {"redirect_url":"` + consoleURL + `"}`
)

// provider issues ID tokens with any claims, including the invalid ones that the real provider of the browser test
// would never sign.
type provider struct {
	url      string
	key      ed25519.PrivateKey
	keys     string // the key set
	down     atomic.Bool
	tokens   sync.Map     // ID tokens by PKCE challenge
	userInfo atomic.Value // the response as a string; if unset, the endpoint fails
}

func startProvider(t *testing.T) *provider {
	p, mux := new(provider), http.NewServeMux()
	_, p.key, _ = ed25519.GenerateKey(nil)
	p.keys = fmt.Sprintf(`{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"k","x":%q}]}`,
		base64.RawURLEncoding.EncodeToString(p.key.Public().(ed25519.PublicKey)))
	mux.HandleFunc("/keys", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, p.keys) })
	mux.HandleFunc("/.well-known/openid-configuration", func(w http.ResponseWriter, r *http.Request) {
		base := "http://" + r.Host
		_ = json.MarshalWrite(w, oidc.ProviderConfig{
			IssuerURL: base, AuthURL: base + "/auth", TokenURL: base + "/token", JWKSURL: base + "/keys", UserInfoURL: base + "/me",
			Algorithms: []string{oidc.EdDSA},
		})
	})
	mux.HandleFunc("/token", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		token, ok := p.tokens.LoadAndDelete(oauth2.S256ChallengeFromVerifier(r.FormValue("code_verifier")))
		if !ok {
			w.WriteHeader(http.StatusBadRequest)
		}
		_ = json.MarshalWrite(w, map[string]any{"access_token": "opaque", "id_token": token})
	})
	mux.HandleFunc("/me", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, p.userInfo.Load()) })
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if p.down.Load() {
			panic(http.ErrAbortHandler)
		}
		mux.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	p.url = server.URL
	return p
}

func (p *provider) attach(o *admin.Options) {
	o.Access.OIDC = configs.AdminOIDC{
		Issuer: p.url, ClientID: "mq", RedirectURLs: []string{consoleURL}, UserClaim: "email", GroupsClaim: "realm_access.roles",
	}
}

// authorize starts a login whose ID token has the given changes. It returns the request that finishes it, and its cookie.
func (p *provider) authorize(n *node, changes map[string]any) (finish, cookie string) {
	n.t.Helper()
	header, body := n.expect(200, startOIDC)
	var started adminapi.OIDCStartResponse
	if err := json.Unmarshal([]byte(body), &started); err != nil {
		n.t.Fatal(err)
	}
	query, _ := url.ParseQuery(strings.TrimPrefix(started.URL, p.url+"/auth?"))
	claims := map[string]any{
		"iss": p.url, "aud": "mq", "sub": "1", "exp": time.Now().Add(time.Hour).Unix(), "nonce": query.Get("nonce"),
		"email": "ann", "email_verified": true, "realm_access": map[string]any{"roles": []string{"ops"}},
	}
	maps.Copy(claims, changes)
	maps.DeleteFunc(claims, func(_ string, v any) bool { return v == nil })
	payload, _ := json.Marshal(claims)
	p.tokens.Store(query.Get("code_challenge"), oidctest.SignIDToken(p.key, "k", oidc.EdDSA, string(payload)))
	return fmt.Sprintf(`PUT /api/v1/oidc {"redirect_url":%q,"code":"c","state":%q}`, consoleURL, query.Get("state")), cookieFrom(header)
}

// cookieFrom returns a Cookie header with the cookie that a response sets, or "" if it sets none.
func cookieFrom(header http.Header) string {
	for _, c := range (&http.Response{Header: header}).Cookies() {
		if c.Value != "" {
			return "Cookie: " + c.Name + "=" + c.Value
		}
	}
	return ""
}

func TestOIDCLoginOnAStandby(t *testing.T) {
	p, log := startProvider(t), &auditLog{t: t}
	primary := start(t, secured, log.attach)
	n := serve(t, nil, secured, p.attach, log.attach, follows(listen(t, primary.server.ServeRelay).base))
	finish, cookie := p.authorize(n, nil)
	header, _ := n.expect(200, finish, cookie)
	session := cookieFrom(header)
	n.expect(200, "GET /api/v1/topics/retained?filter=a", session)
	log.want("login user=oidc:ann action=login resource=console method=oidc", "read user=oidc:ann action=retained.list resource=a")
	n.expect(403, `POST /api/v1/queues {"name":"q"}`, session) // no CSRF token
	n.expect(401, finish, cookie)
	n.server.SetAccess(configs.Admin{})
	n.expect(401, "GET /api/v1/node", session)
}

func TestOIDCRefusesInvalidLogins(t *testing.T) {
	p, log := startProvider(t), &auditLog{t: t}
	var n *node
	refused := func(status int, reason, request string, cookie ...string) {
		t.Helper()
		header, _ := n.expect(status, request, cookie...)
		if entries := log.take(); len(entries) != 1 || !strings.Contains(entries[0], reason) || cookieFrom(header) != "" {
			t.Errorf("got the entries %q and %q; want the reason %q and no session", entries, cookieFrom(header), reason)
		}
	}
	p.userInfo.Store(`{"sub":"1","email":"eve","email_verified":true}`)
	for _, c := range []struct {
		claim  string
		value  any
		reason string
	}{
		{"iss", "https://evil.example", "different provider"},
		{"aud", "other", "expected audience"},
		{"azp", "other", "another client"},
		{"nonce", "other", "wrong nonce"},
		{"nonce", nil, "wrong nonce"},
		{"exp", 1, "expired"},
		{"email", 7, "must be a name"},
		{"email_verified", false, "not verified"},
		{"email_verified", nil, "not verified"},
	} {
		n = serve(t, nil, secured, p.attach, log.attach) // with a new rate limit
		finish, cookie := p.authorize(n, map[string]any{c.claim: c.value})
		refused(401, c.reason, finish, cookie)
	}
	finish, cookie := p.authorize(n, map[string]any{"email": "admin", "realm_access": nil})
	refused(403, "denied user=oidc:admin", finish, cookie)
	finish, cookie = p.authorize(n, map[string]any{"sub": "2", "realm_access": nil})
	refused(401, "another subject", finish, cookie)

	finish, cookie = p.authorize(n, nil)
	_, p.key, _ = ed25519.GenerateKey(nil)
	forged, otherBrowser := p.authorize(n, nil)
	refused(401, "signature", forged, otherBrowser)
	refused(401, "wrong state", finish)
	refused(401, "wrong state", finish, otherBrowser)
	refused(401, "another issuer", strings.Replace(finish, "{", `{"iss":"https://evil.example",`, 1), cookie)
	n.expect(200, finish, cookie)
}

func TestOIDCSurvivesAnOutageOfTheProvider(t *testing.T) {
	p := startProvider(t)
	p.down.Store(true)
	n := serve(t, nil, secured, p.attach, func(o *admin.Options) { o.Access.Roles.Admin = []string{"oidc:ann"} })
	n.expect(503, startOIDC)
	n.logIn(`{"password":"secret-operator"}`)
	p.down.Store(false)
	finish, cookie := p.authorize(n, map[string]any{"realm_access": nil}) // the UserInfo endpoint still fails
	n.expect(200, finish, cookie)
}

func TestOIDCIgnoresThumbprintsAndUnusableKeys(t *testing.T) {
	for _, start := range []string{`[{"x5t":"not base64!",`, `[{"x5t#S256":"c2hvcnQ=",`, `[{"kty":"RSA","n":"!"},{`} {
		p := startProvider(t)
		p.keys = strings.Replace(p.keys, "[{", start, 1)
		n := serve(t, nil, secured, p.attach)
		finish, cookie := p.authorize(n, nil)
		n.expect(200, finish, cookie)
	}
}

func TestOIDCWithTheClaimsOfEntraID(t *testing.T) {
	p := startProvider(t)
	for claim, status := range map[string]int{"email": 401, "oid": 200} {
		n := serve(t, nil, secured, p.attach, func(o *admin.Options) {
			o.Access.OIDC.UserClaim = claim
			o.Access.OIDC.GroupsClaim = "roles"
		})
		finish, cookie := p.authorize(n, map[string]any{"email_verified": nil, "oid": "7f3c", "roles": []string{"ops"}})
		n.expect(status, finish, cookie)
	}
}

func TestOIDCIsOffByDefault(t *testing.T) {
	n := serve(t, nil, secured)
	if _, body := n.expect(200, "GET /api/v1/oidc"); !strings.Contains(body, `"enabled":false`) {
		t.Errorf("got the status %s", body)
	}
	n.expect(400, startOIDC)
}

func TestOIDCRefusesADisabledUser(t *testing.T) {
	p := startProvider(t)
	for _, name := range []string{"ann", "oidc:ann"} {
		var disabled atomic.Bool
		n := serve(t, nil, secured, p.attach, func(o *admin.Options) {
			o.Disabled = func(user string) bool { return user == name && disabled.Load() }
		})
		finish, cookie := p.authorize(n, nil)
		header, _ := n.expect(200, finish, cookie)
		n.expect(200, "GET /api/v1/node", cookieFrom(header))
		disabled.Store(true)
		n.expect(401, "GET /api/v1/node", cookieFrom(header))
		finish, cookie = p.authorize(n, nil)
		n.expect(401, finish, cookie)
	}
}
