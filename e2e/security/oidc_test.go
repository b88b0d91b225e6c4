package security

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

func TestSingleSignOnGivesAnonymousClientsNothing(t *testing.T) {
	const console = "https://mq.example.org/console/"
	f := sqsFixture(t)
	f.passwords = nil
	// No users or roles are configured, and nothing listens on the provider's port.
	f.start("--admin-oidc-issuer", "http://127.0.0.1:1", "--admin-oidc-client-id", "mq", "--admin-oidc-redirect-urls", console,
		"--admin-oidc-client-secret-file", f.write("oidc", secret))
	redirect := func(to string) string { return fmt.Sprintf(`{"redirect_url":%q}`, to) }
	for _, c := range []struct{ method, path, body, want string }{
		{"GET", "queues", "", "401 Unauthorized"},
		{"POST", "oidc", redirect(console), "provider is unavailable"},
		{"POST", "oidc", redirect("https://evil.example/console/"), "not in admin.oidc.redirect_urls"},
		{"PUT", "oidc", redirect(console + "../evil"), "not in admin.oidc.redirect_urls"},
		{"POST", "oidc", redirect(strings.Repeat("x", 40<<10)), "too_large"},
		{"PUT", "oidc", fmt.Sprintf(`{"redirect_url":%q,"code":%q,"state":""}`, console, secret), "wrong state"},
	} {
		body, err := f.tryAdmin(c.method, "/api/v1/"+c.path, c.body)
		f.wantError(err, c.want)
		if strings.Contains(body, "127.0.0.1") {
			t.Errorf("the response describes the broker's network: %s", body)
		}
	}
	f.await("the failed logins", func() bool { return f.logged("audit=login_failed", "method=oidc") == 2 })
	for _, method := range []string{"POST", "PUT"} {
		req, err := http.NewRequest(method, "http://"+f.node.Admin+"/api/v1/oidc", strings.NewReader(redirect(console)))
		must(t, err)
		req.Header = http.Header{"Content-Type": {"application/json"}, "Origin": {"https://evil.example"}}
		res, err := (&http.Client{Timeout: timeout}).Do(req)
		must(t, err)
		must(t, res.Body.Close())
		if res.StatusCode != http.StatusForbidden {
			t.Errorf("%s from another site returned %s, want 403", method, res.Status)
		}
	}
}
