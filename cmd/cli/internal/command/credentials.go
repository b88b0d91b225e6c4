package command

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/leasemq/broker/internal/localtoken"
	"github.com/leasemq/broker/internal/textfile"
)

// These environment variables hold secrets. No flag accepts the secrets directly, because other users of the machine
// can see a process's command line.
const (
	PasswordVariable = "BROKER_ADMIN_PASSWORD"
	TokenVariable    = "BROKER_ADMIN_TOKEN"
)

const maxSecretBytes = 32 << 10

// credentialsHint tells the user how to authenticate.
const credentialsHint = "use --admin-user with --password-file, --token-file, or --cert with --key" +
	"; after 'broker init DIR', run '. DIR/admin.env'"

// credentials holds the options that authenticate the CLI and the broker to each other.
type credentials struct {
	user, passwordFile, tokenFile, cert, key, ca string
}

// credentialOption is a flag whose default comes from an environment variable.
type credentialOption struct {
	value                *string
	flag, variable, help string
}

func (c *credentials) options() []credentialOption {
	return []credentialOption{
		{&c.user, "admin-user", "BROKER_ADMIN_USER", "log in as `NAME`"},
		{&c.passwordFile, "password-file", PasswordVariable + "_FILE", "`FILE` with the password"},
		{&c.tokenFile, "token-file", TokenVariable + "_FILE", "`FILE` with a bearer token"},
		{&c.cert, "cert", "BROKER_ADMIN_CERT", "PEM `FILE` with a client certificate"},
		{&c.key, "key", "BROKER_ADMIN_KEY", "PEM `FILE` with its private key"},
		{&c.ca, "ca", "BROKER_ADMIN_CA", "PEM `FILE` with the CAs to trust"},
	}
}

// CredentialVariables lists the environment variables that hold credentials.
func CredentialVariables() []string {
	names := []string{PasswordVariable, TokenVariable}
	for _, o := range new(credentials).options() {
		names = append(names, o.variable)
	}
	return names
}

func (c *credentials) addFlags(flags *pflag.FlagSet) {
	for _, o := range c.options() {
		flags.StringVar(o.value, o.flag, "", o.help+" (environment: "+o.variable+")")
	}
}

// withEnvironment returns a copy of c in which environment variables fill the options that no flag has set.
func (c credentials) withEnvironment() credentials {
	for _, o := range c.options() {
		*o.value = cmp.Or(*o.value, os.Getenv(o.variable))
	}
	return c
}

// load reads the credentials. It returns an HTTP client and the headers for its requests.
func (c credentials) load() (*http.Client, http.Header, error) {
	// Choose between a token login and a password login. If the user gave any login flag, the flags decide, and the
	// environment does not. For example, with --token-file, a password in the environment is ignored.
	flagged := c.user+c.passwordFile+c.tokenFile+c.cert != ""
	useToken := !flagged || c.tokenFile != ""
	usePassword := !flagged || c.user+c.passwordFile != ""
	c = c.withEnvironment()
	req := http.Request{Header: http.Header{}}
	switch {
	case useToken && c.tokenFile+os.Getenv(TokenVariable) != "":
		token, err := ReadCredential(c.tokenFile, TokenVariable)
		if err != nil {
			return nil, nil, fmt.Errorf("--token-file: %w", err)
		}
		req.Header.Set("Authorization", "Bearer "+token)
	case usePassword && c.user+c.passwordFile != "":
		password, err := ReadCredential(c.passwordFile, PasswordVariable)
		if err != nil {
			return nil, nil, fmt.Errorf("--password-file: %w", err)
		}
		if c.user == "" || password == "" {
			return nil, nil, errors.New("a password login needs --admin-user, " +
				"and either --password-file or " + PasswordVariable)
		}
		req.SetBasicAuth(c.user, password)
	}
	config, err := c.tlsConfig()
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.TLSClientConfig = config
	return &http.Client{Transport: &localtoken.Transport{Next: transport}, CheckRedirect: refuseRedirect}, req.Header, err
}

// refuseRedirect keeps the credentials and the request's body from reaching another port or host, or from leaving TLS.
func refuseRedirect(next *http.Request, via []*http.Request) error {
	const maxRedirects = 10
	if first := via[0].URL; next.URL.Scheme == first.Scheme && next.URL.Host == first.Host && len(via) < maxRedirects {
		return nil
	}
	return fmt.Errorf("refused a redirect to %s://%s; if that is the broker, use it as the admin address",
		next.URL.Scheme, next.URL.Host)
}

// ReadCredential returns the contents of a file or, if the path is empty, the value of an environment variable.
func ReadCredential(path, variable string) (string, error) {
	if path == "" {
		return os.Getenv(variable), nil
	}
	b, err := textfile.ReadUTF8(path, maxSecretBytes)
	return strings.TrimRight(string(b), "\n"), err
}

func (c credentials) tlsConfig() (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if c.cert != "" || c.key != "" {
		pair, err := textfile.ReadKeyPair(c.cert, cmp.Or(c.key, c.cert))
		if err != nil {
			return nil, fmt.Errorf("--cert and --key: %w", err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	if c.ca != "" {
		pool, err := textfile.ReadCertPool(c.ca)
		if err != nil {
			return nil, fmt.Errorf("--ca: %w", err)
		}
		config.RootCAs = pool
	}
	return config, nil
}
