package localtoken

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTransportSendsATokenOnlyToItsListener(t *testing.T) {
	for name, c := range map[string]struct {
		file         string
		otherAddress bool
		want         int
	}{
		"own token":                {file: FileName, want: http.StatusOK},
		"token of another broker":  {file: FileName, otherAddress: true, want: http.StatusUnauthorized},
		"file with any other name": {file: "id_rsa", want: http.StatusUnauthorized},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), c.file)
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if body, _ := io.ReadAll(r.Body); r.Header.Get("Authorization") == "" || string(body) != "hello" {
					SetPath(w.Header(), path)
					w.WriteHeader(http.StatusUnauthorized)
				}
			}))
			defer server.Close()
			address := server.Listener.Addr().String()
			if c.otherAddress {
				address = "127.0.0.1:1"
			}
			if err := os.WriteFile(path, []byte(New(address)+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			client := http.Client{Transport: &Transport{Next: server.Client().Transport}}
			res, err := client.Post(server.URL, "text/plain", strings.NewReader("hello"))
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			if res.StatusCode != c.want {
				t.Errorf("status = %d, want %d", res.StatusCode, c.want)
			}
		})
	}
}

func TestTokenBelongsOnlyToALoopbackAddressOfItsListener(t *testing.T) {
	for _, c := range []struct {
		listener, server string
		want             bool
	}{
		{"127.0.0.1:9325", "127.0.0.1:9325", true},
		{"[::]:9325", "127.0.0.1:9325", true},
		{"127.0.0.1:9325", "[::1]:9325", false},
		{"[::]:9325", "192.0.2.7:9325", false},
		{"", "127.0.0.1:9325", false},
	} {
		if got := belongsTo(New(c.listener), netip.MustParseAddrPort(c.server)); got != c.want {
			t.Errorf("token of %q at %s: got %v, want %v", c.listener, c.server, got, c.want)
		}
	}
}
