package clients

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestConsolePasswordLoginWorksWhileTheProviderHangs(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := browserScript(t, "console_providers.mjs")
	mux := http.NewServeMux()
	provider := httptest.NewServer(mux)
	defer provider.Close()
	mux.HandleFunc("/.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(map[string]string{
			"issuer": provider.URL, "authorization_endpoint": provider.URL + "/authorize",
			"token_endpoint": provider.URL + "/token", "jwks_uri": provider.URL + "/keys",
		})
	})
	mux.HandleFunc("/authorize", func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, r.FormValue("redirect_uri")+"?code=1&state="+r.FormValue("state"), http.StatusFound)
	})
	mux.HandleFunc("/token", func(_ http.ResponseWriter, r *http.Request) {
		_ = r.ParseForm() // the server notices a closed connection only after the body has been read
		<-r.Context().Done()
	})
	browse(startWithProvider(t, clustertest.FreeAddresses(t, 1)[0], provider.URL), "--hanging", provider.URL)
}

// keycloakRealm is a format string for the console's URL. As the guide advises, a mapper adds the roles to the ID token.
const keycloakRealm = `{
	"realm": "main", "enabled": true,
	"roles": {"realm": [{"name": "on-call"}]},
	"users": [{
		"username": "ann", "enabled": true, "firstName": "Ann", "lastName": "Example",
		"email": "ann@example.org", "emailVerified": true, "realmRoles": ["on-call"],
		"credentials": [{"type": "password", "value": "password-at-keycloak"}]
	}],
	"clients": [{
		"clientId": "leasemq", "secret": "secret-of-the-client", "redirectUris": [%q],
		"attributes": {"pkce.code.challenge.method": "S256"},
		"protocolMappers": [{
			"name": "roles", "protocol": "openid-connect", "protocolMapper": "oidc-usermodel-realm-role-mapper",
			"config": {"claim.name": "realm_access.roles", "multivalued": "true", "id.token.claim": "true"}
		}]
	}]
}`

// TestConsoleSingleSignOnWithKeycloak needs the Keycloak that .ci/keycloak installs.
func TestConsoleSingleSignOnWithKeycloak(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	browse := browserScript(t, "console_providers.mjs")
	admin := clustertest.FreeAddresses(t, 1)[0]
	keycloak := startKeycloak(t, fmt.Sprintf(keycloakRealm, "http://"+admin+"/console/"))
	browse(startWithProvider(t, admin, keycloak+"/realms/main"), "--keycloak", keycloak)
}

// startKeycloak starts a Keycloak that has one realm, and returns its URL.
func startKeycloak(t *testing.T, realm string) string {
	program := harness.Program(t, "LEASEMQ_KEYCLOAK", "../../.cache/keycloak/bin/kc.sh")
	imports := filepath.Join(filepath.Dir(program), "..", "data", "import") // Keycloak imports from no other directory
	if err := os.MkdirAll(imports, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(imports, "main-realm.json"), []byte(realm), 0o600); err != nil {
		t.Fatal(err)
	}
	address := clustertest.FreeAddresses(t, 1)[0]
	host, port, _ := net.SplitHostPort(address)
	server := harness.SpawnCommand(t, []string{
		"env", "JAVA_OPTS_APPEND=-XX:TieredStopAtLevel=1", program, "start", "--optimized", "--import-realm", "--cache=local",
		"--http-enabled=true", "--http-host=" + host, "--http-port=" + port, "--hostname=http://" + address,
	})
	t.Cleanup(func() { server.Stop() }) // killing the script would leave its Java process running
	err := harness.Eventually(5*time.Minute, func() (bool, error) {
		server.RequireAlive()
		return strings.Contains(server.Log.String(), "Listening on"), nil
	})
	if err != nil {
		t.Fatalf("Keycloak did not start: %v\n%s", err, server.Log)
	}
	return "http://" + address
}

// startWithProvider starts a broker that accepts a password and single sign-on at the given admin address.
func startWithProvider(t *testing.T, admin, issuer string) *harness.Node {
	const settings = `users: [{ name: bob, password: password-of-bob }]
admin:
  roles: { operator: ["group:on-call"], admin: [bob] }
  oidc:
    issuer: %q
    client_id: leasemq
    client_secret: secret-of-the-client
    redirect_urls: ["http://%s/console/"]
    user_claim: email
    groups_claim: realm_access.roles
`
	config := writeConsoleConfig(t, fmt.Sprintf(settings, issuer, admin))
	return harness.StartNode(t, "--memory", "--admin-listen", admin, "--config", config)
}
