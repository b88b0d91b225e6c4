package plugins

// A CredentialStore is a plugin that verifies credentials which the cluster replicates. Its settings are only one source of
// them: the node reads those with ReadCredentials, and passes the credentials that are in effect to SetCredentials.
//
// An [Authenticator] that implements it is initialized even while disabled, and starts to check logins when the cluster has
// credentials for it. The methods must work without Init, and run concurrently with the plugin's other methods.
type CredentialStore interface {
	// CredentialKind returns "user" if the secrets are password hashes, or "access_key" if they are signing keys.
	CredentialKind() string
	// ReadCredentials returns the credentials in the given settings and their files, by name. The same input must give the
	// same result on every node. The result is nil if the settings do not turn on authentication.
	ReadCredentials(config any) (map[string]Credential, error)
	// CheckCredential validates a credential. Its error must not quote the secret.
	CheckCredential(name string, c Credential) error
	// SetCredentials adds or replaces credentials, by name, and removes those without a secret. The first call
	// turns on authentication, even if it changes nothing. Calls never overlap.
	SetCredentials(changes map[string]Credential)
}

// A Credential is a secret that a [CredentialStore] verifies.
type Credential struct {
	Secret string
	User   string // the user of an access key; if empty, the one with the key's name
	File   string // the file that lists the credential; empty for the configuration file
}
