package configs

// AdminRoles grants access to the admin API. Each entry is the name of a user, token or certificate, or "group:NAME".
type AdminRoles struct {
	Monitor  []string `yaml:"monitor" reload:"true" doc:"Users who can view status, settings and metrics, but no messages. Each entry is a user name, token name, certificate common name or group:NAME. Granting any role turns on admin authentication."`
	Operator []string `yaml:"operator" reload:"true" doc:"Users who have the monitor role and can also manage queues, messages, bindings and clients."`
	Admin    []string `yaml:"admin" reload:"true" doc:"Users who have the operator role and can also manage backups, the cluster and plugins."`
}

// AdminToken is a static bearer token for the admin API.
type AdminToken struct {
	Name       string `yaml:"name" required:"true" doc:"Name of the token in admin.roles and in the audit log."`
	Secret     Secret `yaml:"secret" doc:"The token: at least 16 characters (openssl rand -hex 32)."`
	SecretFile string `yaml:"secret_file" doc:"File containing the token."`
}

// AuthRequired reports whether admin authentication is configured.
func (a Admin) AuthRequired() bool {
	return len(a.Roles.Monitor)+len(a.Roles.Operator)+len(a.Roles.Admin)+len(a.Tokens) > 0
}
