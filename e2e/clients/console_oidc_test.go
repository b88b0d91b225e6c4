package clients

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestConsoleSingleSignOn logs in through oidc-provider, which the script starts. The console is behind a reverse proxy
// that adds a prefix.
func TestConsoleSingleSignOn(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := consoleScript(t)
	harness.NeedPackage(t, "oidc-provider")
	mux := http.NewServeMux()
	proxy := httptest.NewServer(mux)
	defer proxy.Close()
	// With another host name, the browser treats the console and the provider as different sites.
	console := strings.Replace(proxy.URL, "127.0.0.1", "localhost", 1) + "/mq/console/"
	issuer := "http://" + clustertest.FreeAddresses(t, 1)[0]
	n := harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, fmt.Sprintf(`admin:
  roles: { operator: ["group:on-call"], admin: [eve@example.org] }
  oidc:
    issuer: %q
    client_id: leasemq
    client_secret: secret-of-the-client
    redirect_urls: [%q]
    user_claim: email
    groups_claim: realm_access.roles
`, issuer, console)))
	mux.Handle("/mq/", http.StripPrefix("/mq", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: n.Admin})))
	browse(n, "--single-sign-on", console, issuer)
	for _, entry := range []string{"login .*oidc:ann@.*method=oidc", "changed .*oidc:ann@", "logout .*oidc:ann@", "denied .*oidc:eve@"} {
		if !regexp.MustCompile("audit=" + entry).MatchString(n.Log.String()) {
			t.Errorf("no audit entry matches %q:\n%s", entry, n.Log)
		}
	}
}
