package jwt

import (
	"bytes"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"log/slog"
	"math/big"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/leasemq/broker/plugins"
)

// publish writes a key set to a file, and serves that file.
func publish(t *testing.T, text []byte) (url, file string) {
	file = filepath.Join(t.TempDir(), "keys")
	replace(t, file, text)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { http.ServeFile(w, r, file) }))
	t.Cleanup(server.Close)
	return server.URL, file
}

func replace(t *testing.T, file string, text []byte) {
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestMisencodedThumbprintsAreIgnored(t *testing.T) {
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, privateKey("a").Public(), privateKey("a"))
	if err != nil {
		t.Fatal(err)
	}
	for _, member := range []string{`"x5t":"QUJDREVG"`, `"x5t#S256":"a+b/c=="`, `"x5t":7`} {
		members := fmt.Appendf(nil, `"alg":"EdDSA","x5c":[%q],%s,"crv"`, base64.StdEncoding.EncodeToString(der), member)
		url, file := publish(t, bytes.Replace(keySetJSON("a"), []byte(`"crv"`), members, 1))
		expect(t, start(t, url, ""), sign("a", nil), nil)
		expect(t, start(t, "", file), sign("a", nil), nil)
	}
}

func TestSkippedKeysAreLoggedOnce(t *testing.T) {
	url, _ := publish(t, keySetJSON("a"))
	var log bytes.Buffer
	from := newIssuer(Config{JWKSURL: url}, time.Now, slog.New(slog.NewTextHandler(&log, nil)))
	for range 2 {
		if err := from.loadLocked(); err != nil {
			t.Fatal(err)
		}
	}
	if got := log.String(); strings.Count(got, "skipped a key") != 2 || !strings.Contains(got, "hmac") {
		t.Errorf("want one entry for each of the two unusable keys, got %s", got)
	}
}

func TestKeySetWithoutAUsableKey(t *testing.T) {
	for keys, want := range map[string]string{
		``:                             "no usable signing key",
		`null,7,{"kty":"RSA"}`:         "key 3",
		`{"kty":"oct","k":"c2VjcmV0"}`: "shared secret",
		`{"kty":"RSA","use":"enc"}`:    "encryption",
		`{"alg":"RSA-OAEP"}`:           "RSA-OAEP",
	} {
		url, file := publish(t, keySetJSON("a"))
		fromURL := start(t, url, "")
		fromFile := start(t, "", file)
		login := expect(t, fromFile, sign("a", nil), nil)
		replace(t, file, []byte(`{"keys":[`+keys+`]}`))
		for _, err := range []error{fromFile.CheckFiles(), fromFile.Reload(&fromFile.config)} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got error %v, want %q", keys, err, want)
			}
		}
		expect(t, fromFile, sign("a", nil), plugins.ErrUnauthenticated)
		if login.Valid() {
			t.Errorf("%s: a login outlasted its key", keys)
		}
		if err := fromURL.Reload(&fromURL.config); err != nil {
			t.Fatal(err)
		}
		expect(t, fromURL, sign("a", nil), plugins.ErrUnauthenticated) // the provider has withdrawn the key
	}
}

func TestAudienceClaim(t *testing.T) {
	url, _ := publish(t, keySetJSON("a"))
	p := start(t, url, "")
	cognito := sign("a", jwt.MapClaims{"aud": nil, "client_id": "broker"})
	expect(t, p, cognito, plugins.ErrUnauthenticated)
	_, before := p.AccessSettings()

	p.config.AudienceClaim = "client_id"
	if err := p.Reload(&p.config); err != nil {
		t.Fatal(err)
	}
	expect(t, p, cognito, nil)
	expect(t, p, sign("a", nil), plugins.ErrUnauthenticated)
	expect(t, p, sign("a", jwt.MapClaims{"client_id": "other"}), plugins.ErrUnauthenticated)
	if _, after := p.AccessSettings(); slices.Equal(before, after) {
		t.Error("nodes would not notice that their audience claims differ")
	}
}
