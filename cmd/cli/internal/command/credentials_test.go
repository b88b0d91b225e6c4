package command

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestClientUsesCertificateAndCA(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	server.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	server.StartTLS()
	defer server.Close()
	write := func(kind string, der []byte) string {
		path := filepath.Join(t.TempDir(), "file.pem")
		if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	der, err := x509.MarshalPKCS8PrivateKey(server.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	cert, key := write("CERTIFICATE", server.Certificate().Raw), write("PRIVATE KEY", der)
	for want, given := range map[int]credentials{
		ExitOK: {ca: cert, cert: cert, key: key}, ExitUnauthorized: {ca: cert}, ExitCannotConnect: {ca: ""}, ExitUsage: {ca: key},
	} {
		err := Call(t.Context(), &Client{Address: server.URL, credentials: given}, adminapi.GetNode, nil, nil)
		if !HasExitCode(err, want) && (err != nil || want != ExitOK) {
			t.Errorf("request with %+v = %v, want exit code %d", given, err, want)
		}
	}
}

func TestCredentialsFollowNoRedirectToAnotherPort(t *testing.T) {
	other := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the client followed the redirect") }))
	defer other.Close()
	first := httptest.NewServer(http.RedirectHandler(other.URL, http.StatusTemporaryRedirect))
	defer first.Close()
	client, _, err := credentials{}.load()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.Get(first.URL); err == nil || !strings.Contains(err.Error(), "refused a redirect") {
		t.Errorf("got error %v, want a refused redirect", err)
	}
}
