package jwt

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"golang.org/x/time/rate"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

func privateKey(id string) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(fmt.Appendf(nil, "%32s", id))
}

// keySetJSON returns a set with the given key, an unsupported key and the HMAC key "secret".
func keySetJSON(id string) []byte {
	return fmt.Appendf(nil, `{"keys":[{"kty":"future"},{"kty":"oct","kid":"hmac","k":"c2VjcmV0"},{"kty":"OKP","crv":"Ed25519","kid":%q,"x":%q}]}`,
		id, base64.RawURLEncoding.EncodeToString(privateKey(id).Public().(ed25519.PublicKey)))
}

func signWith(method jwt.SigningMethod, key any, id string, changes jwt.MapClaims) string {
	claims := jwt.MapClaims{"iss": "idp", "aud": []string{"other", "broker"}, "sub": "ann", "exp": 4e9}
	maps.Copy(claims, changes)
	maps.DeleteFunc(claims, func(_ string, v any) bool { return v == nil })
	token := jwt.NewWithClaims(method, claims)
	if id != "" {
		token.Header["kid"] = id
	}
	text, err := token.SignedString(key)
	if err != nil {
		panic(err)
	}
	return text
}

func sign(id string, changes jwt.MapClaims) string {
	return signWith(jwt.SigningMethodEdDSA, privateKey(id), id, changes)
}

func start(t *testing.T, url, file string) *Plugin {
	p := New()
	p.config = Config{JWKSURL: url, JWKSFile: file, Issuer: "idp", Audience: "broker", UserClaim: "sub", GroupsClaim: "realm.roles"}
	plugintest.Init(t, p)
	return p
}

func expect(t *testing.T, p *Plugin, token string, want error) core.Principal {
	t.Helper()
	got, err := p.Authenticate(t.Context(), plugins.Credentials{User: "root", Password: token})
	if !errors.Is(err, want) {
		t.Fatalf("got %v, want %v", err, want)
	}
	return got
}

func TestTokensAreVerified(t *testing.T) {
	file := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(file, keySetJSON("a"), 0o600); err != nil {
		t.Fatal(err)
	}
	p := start(t, "", file)
	ann := expect(t, p, sign("a", jwt.MapClaims{"realm": map[string]any{"roles": []string{"ops"}}}), nil)
	if !ann.FromJWT || ann.Name != "ann" || !slices.Equal(ann.Groups, []string{"ops"}) || ann.Expires != 4e12 {
		t.Errorf("got %+v", ann)
	}
	expect(t, p, "an.ordinary.password", plugins.ErrSkip)
	for name, token := range map[string]string{
		"expired":        sign("a", jwt.MapClaims{"exp": time.Now().Unix() - 1}),
		"no expiry":      sign("a", jwt.MapClaims{"exp": nil}),
		"zero expiry":    sign("a", jwt.MapClaims{"exp": 0}),
		"not yet valid":  sign("a", jwt.MapClaims{"nbf": 3.9e9}),
		"wrong issuer":   sign("a", jwt.MapClaims{"iss": "other"}),
		"wrong audience": sign("a", jwt.MapClaims{"aud": "other"}),
		"no user":        sign("a", jwt.MapClaims{"sub": nil}),
		"forged":         signWith(jwt.SigningMethodEdDSA, privateKey("b"), "a", nil),
		"unsigned":       signWith(jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, "a", nil),
		"symmetric":      signWith(jwt.SigningMethodHS256, []byte("secret"), "hmac", nil),
	} {
		t.Run(name, func(t *testing.T) { expect(t, p, token, plugins.ErrUnauthenticated) })
	}
	if p.Reload(&p.config) != nil || p.Reload(&Config{}) == nil || p.Reload(&Config{JWKSFile: file + "x"}) == nil || !ann.Valid() {
		t.Error("unchanged settings must be accepted and invalid ones rejected, without affecting logins")
	}
	p.config.Audience = "new"
	if p.Reload(&p.config) != nil || ann.Valid() {
		t.Error("the login is still valid after the audience changed")
	}
}

func TestKeyRotationAndProviderOutage(t *testing.T) {
	var published atomic.Value // the ID of the provider's key, or "" during an outage
	var fetches atomic.Int64
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fetches.Add(1)
		id, _ := published.Load().(string)
		if id == "" {
			w.WriteHeader(http.StatusBadGateway)
		}
		_, _ = w.Write(keySetJSON(id))
	}))
	defer provider.Close()
	p := start(t, provider.URL, "")
	from := p.issuer.Load()
	from.loads = rate.NewLimiter(rate.Every(time.Hour), 10)
	age := func(d time.Duration) { from.keys.Load().loaded = time.Now().Add(-d) }
	expect(t, p, sign("a", nil), plugins.ErrUnavailable)
	published.Store("a")
	old := expect(t, p, sign("a", nil), nil)
	published.Store("b")
	if !expect(t, p, sign("b", nil), nil).Valid() || old.Valid() {
		t.Error("after key rotation, want the login signed with the new key to be valid and the earlier login to be invalid")
	}
	published.Store("c")
	age(2 * refreshAge)
	expect(t, p, sign("b", nil), plugins.ErrUnauthenticated)

	published.Store("")
	age(2 * refreshAge)
	expect(t, p, sign("c", nil), nil)
	for range 20 {
		expect(t, p, sign("unknown", nil), plugins.ErrUnavailable)
	}
	if n := fetches.Load(); n > 11 {
		t.Errorf("the keys were fetched %d times, want at most 11", n)
	}
	age(2 * maxKeyAge)
	expect(t, p, sign("c", nil), plugins.ErrUnavailable)
}

func TestReplacingAKeyEndsItsLoginsWhateverTheirKeyID(t *testing.T) {
	file := filepath.Join(t.TempDir(), "keys")
	publish := func(key string) {
		text := bytes.Replace(keySetJSON(key), []byte(`"`+key+`"`), []byte(`"reused"`), 1)
		if err := os.WriteFile(file, text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	publish("a")
	p := start(t, "", file)
	login := func(key, id string) core.Principal {
		return expect(t, p, signWith(jwt.SigningMethodEdDSA, privateKey(key), id, nil), nil)
	}
	withID, withoutID := login("a", "reused"), login("a", "")
	publish("b")
	if !login("b", "").Valid() || withID.Valid() || withoutID.Valid() {
		t.Error("only the login with the new key should be valid")
	}
}
