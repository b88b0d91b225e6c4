package configs

import (
	"net"
	"slices"
	"strings"
)

// AdminRoles lists who has each role in the admin API. An entry is a user name or one of
// these forms: "cert:NAME" for a client certificate, "jwt:NAME" for a JSON Web Token, "oidc:NAME" for single sign-on,
// or "group:NAME" for a group.
type AdminRoles struct {
	Monitor  []string `yaml:"monitor" reload:"true" doc:"Users who can view status, settings and metrics, but no messages. Each entry is a user name, cert:COMMON_NAME, jwt:NAME, oidc:NAME or group:NAME. Granting any role turns on admin authentication."`
	Operator []string `yaml:"operator" reload:"true" doc:"Users who have the monitor role and can also manage queues, messages, bindings and clients."`
	Admin    []string `yaml:"admin" reload:"true" doc:"Users who have the operator role and can also manage backups, the cluster and plugins."`
}

// AdminToken is a static bearer token for the admin API. It belongs to the node that lists it, and is not a user:
// [AdminRoles], groups and disabled users do not affect it.
type AdminToken struct {
	Name       string `yaml:"name" required:"true" doc:"Name of the token. The audit log shows it as token:NAME."`
	Role       string `yaml:"role" doc:"Role of the token (required): monitor, operator or admin. admin.roles does not apply to tokens."`
	Secret     Secret `yaml:"secret" doc:"The token: at least 16 characters (openssl rand -hex 32)."`
	SecretFile string `yaml:"secret_file" doc:"File containing the token."`
}

// AuthRequired reports whether admin authentication is configured.
func (a Admin) AuthRequired() bool {
	return len(a.Roles.Monitor)+len(a.Roles.Operator)+len(a.Roles.Admin)+len(a.Tokens) > 0 || a.OIDC.Enabled()
}

// ValidRoleSubject reports whether name can be an entry of [AdminRoles].
func ValidRoleSubject(name string) bool {
	if strings.HasPrefix(name, "token:") {
		return false // a token states its own role
	}
	if _, rest, prefixed := strings.Cut(name, ":"); prefixed {
		name = rest
	}
	return name != "" && name != "*"
}

// minTokenBytes is the minimum length of an admin token. A shorter token could be guessed.
const minTokenBytes = 16

func (k *checker) admin(a Admin) {
	for _, name := range slices.Concat(a.Roles.Monitor, a.Roles.Operator, a.Roles.Admin) {
		if !ValidRoleSubject(name) {
			k.fail("admin.roles", "invalid entry %q: use a user name, cert:NAME, jwt:NAME, oidc:NAME or group:NAME", name)
		}
	}
	k.oidc(a)
	seen := map[Secret]bool{}
	for _, t := range a.Tokens {
		if !slices.Contains([]string{"monitor", "operator", "admin"}, t.Role) {
			k.fail("admin.tokens", "token %q needs a role: monitor, operator or admin", t.Name)
		}
		unprintable := strings.ContainsFunc(string(t.Secret), func(r rune) bool { return r <= ' ' || r > '~' })
		if len(t.Secret) < minTokenBytes || unprintable {
			k.fail("admin.tokens", "token %q needs a secret of at least %d printable ASCII characters without spaces",
				t.Name, minTokenBytes)
		} else if seen[t.Secret] {
			k.fail("admin.tokens", "token %q has the same secret as another token", t.Name)
		}
		seen[t.Secret] = true
	}
}

// adminExposure records an error if an admin listener has no authentication and is reachable from other machines.
func (k *checker) adminExposure(c Config, key, addr string) {
	// Work out whether the listener can admit clients without credentials. A TLS listener that requires client
	// certificates cannot, even if no admin roles are configured. Such a listener admits only certificates that have a
	// role, so without roles it refuses everyone.
	tlsWithoutCert := key == "admin.tls_listen" && !c.ClientAuth("admin_tls").Required
	anonymous := key == "admin.listen" || tlsWithoutCert
	if !anonymous || c.Admin.AuthRequired() || c.CheckExposure(addr) == nil {
		return
	}
	_, port, _ := net.SplitHostPort(addr)
	k.fail(key, "%s %w, but the admin API has no authentication; "+
		"give a user from users_file a role in admin.roles (--admin-roles-admin NAME), add a token to admin.tokens, "+
		"generate a secure configuration with 'broker init DIR', or keep the API local with --%s 127.0.0.1:%s",
		addr, ErrExposed, strings.NewReplacer(".", "-", "_", "-").Replace(key), port)
}
