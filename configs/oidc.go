package configs

import (
	"net/url"
	"reflect"
	"strings"
)

// AdminOIDC configures single sign-on to the web console with OpenID Connect.
type AdminOIDC struct {
	Issuer           string   `yaml:"issuer" doc:"Issuer URL of an OpenID Connect provider. Setting it adds single sign-on to the console and turns on admin authentication."`
	ClientID         string   `yaml:"client_id" doc:"Client ID that is registered at the provider."`
	ClientSecret     Secret   `yaml:"client_secret" doc:"Client secret. Empty: the broker is a public client."`
	ClientSecretFile string   `yaml:"client_secret_file" doc:"File containing the client secret."`
	RedirectURLs     []string `yaml:"redirect_urls" doc:"URLs at which users open the console, such as https://mq.example.org/console/. Register each at the provider as a redirect URI."`
	Scopes           []string `yaml:"scopes" doc:"Scopes to request in addition to openid."`
	UserClaim        string   `yaml:"user_claim" doc:"Claim that contains the NAME of oidc:NAME in admin.roles and in the audit log. Users must not be able to choose its value."`
	GroupsClaim      string   `yaml:"groups_claim" doc:"Claim that lists the user's groups, for group:NAME in admin.roles. Use dots for a nested claim, as in realm_access.roles."`
}

func defaultOIDC() AdminOIDC {
	return AdminOIDC{Scopes: []string{"profile", "email"}, UserClaim: "sub", GroupsClaim: "groups"}
}

// Enabled reports whether single sign-on is configured.
func (o AdminOIDC) Enabled() bool { return o.Issuer != "" }

func (k *checker) oidc(a Admin) {
	o := a.OIDC
	if !o.Enabled() {
		if len(o.RedirectURLs) == 0 {
			o.RedirectURLs = nil
		}
		if !reflect.DeepEqual(o, defaultOIDC()) && !reflect.ValueOf(o).IsZero() {
			k.fail("admin.oidc.issuer",
				"the other settings of admin.oidc have no effect without it; set it to the provider's URL")
		}
		return
	}
	issuer, ok := plainURL(o.Issuer)
	secure := ok && (issuer.Scheme == "https" || loopback(issuer.Hostname()))
	if !secure {
		k.fail("admin.oidc.issuer", "use an https URL without credentials or a query; http is allowed only on loopback")
	}
	if !a.Console {
		k.fail("admin.oidc.issuer", "requires admin.console")
	}
	if o.ClientID == "" {
		k.fail("admin.oidc.client_id", "set it to the client ID that is registered at the provider")
	}
	if o.UserClaim == "" {
		k.fail("admin.oidc.user_claim", "set it to the name of a claim, such as sub")
	}
	if len(o.RedirectURLs) == 0 {
		k.fail("admin.oidc.redirect_urls", "list the URLs of the console, such as https://mq.example.org/console/")
	}
	for _, address := range o.RedirectURLs {
		if u, ok := plainURL(address); !ok || !strings.HasSuffix(u.Path, "/console/") {
			k.fail("admin.oidc.redirect_urls",
				"invalid entry %q: use an http or https URL that ends in /console/", address)
		}
	}
}

// plainURL parses an absolute HTTP or HTTPS URL that has no credentials, query or fragment.
func plainURL(address string) (*url.URL, bool) {
	u, err := url.Parse(address)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	return u, isHTTP && u.Host != "" && u.User == nil && !strings.ContainsAny(address, "?#")
}
