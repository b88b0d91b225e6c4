package configs

import (
	"cmp"
	"maps"
	"net"
	"net/netip"
	"path"
	"slices"
	"strings"
)

// Listener holds the settings that the node applies to one listener, whatever its protocol.
type Listener struct {
	AdvertisePort            *int           `yaml:"advertise_port" min:"1" max:"65535" doc:"Port at which clients reach this listener through NAT or a container's published port. Requires the protocol's update_cluster_clients. Defaults to the listener's port."`
	AllowAnonymous           *bool          `yaml:"allow_anonymous" doc:"Admit clients that present no credentials, even if other listeners require a login. The ACL and the quotas apply to them, and wrong credentials are still refused. If false, such clients are refused even while the broker has no users. A reload can close a listener to them, but opening one needs a restart. Not available for admin listeners."`
	ClientCAFile             string         `yaml:"client_ca_file" doc:"PEM file of the CAs that sign this listener's client certificates. Defaults to tls.client_ca_file."`
	ClientCRLFile            string         `yaml:"client_crl_file" doc:"PEM file of certificate revocation lists (CRLs), each signed by one of this listener's client CAs. A revoked certificate cannot connect, and its connections are closed. Clients whose CA has no current list in the file cannot connect either."`
	ClientCert               string         `yaml:"client_cert" oneof:"none|optional|required" doc:"Whether clients must present a certificate. Defaults to 'required' if the listener has a client CA, and to 'none' otherwise."`
	Identity                 string         `yaml:"identity" oneof:"password|certificate|name" doc:"How clients log in. With 'password', the default, a client certificate only admits the connection. With 'certificate', its first common name is the user, and only a client without a certificate uses its password or access key. 'name' is like 'password', but while the broker checks no passwords, any client can be the user that it names, as on Mosquitto. Required if the listener has a client CA and would admit clients without a login. Not available for admin listeners."`
	IPVersion                string         `yaml:"ip_version" oneof:"4|6" doc:"Accept only clients with this IP version. By default, a listener on 0.0.0.0 or :: accepts both."`
	MaxConnectionsPerAddress *int           `yaml:"max_connections_per_address" min:"0" max:"1000000" zero:"unlimited" doc:"Overrides the top-level max_connections_per_address."`
	MinTLSVersion            string         `yaml:"min_tls_version" oneof:"1.2|1.3" doc:"Oldest TLS version that clients may use. Defaults to 1.2."`
	TrustedProxies           []netip.Prefix `yaml:"trusted_proxies" doc:"Networks of load balancers, such as 10.0.0.0/24 or 10.0.0.7/32. Connections from them must start with a PROXY protocol header (version 1 or 2), which supplies the client's address."`
}

// ClientAuth describes how a TLS listener treats client certificates. The zero value does not ask for one.
type ClientAuth struct {
	CAFile   string
	CRLFile  string
	Required bool // if false, a client may connect without a certificate
	// Strict requires a client's chain to end at a root CA. It also requires the client's certificate to name the
	// distribution point of its revocation list, if the list has one.
	Strict bool
}

// ClientAuth returns the effective client certificate settings of the named TLS listener.
func (c Config) ClientAuth(listener string) ClientAuth {
	l := c.Listeners[listener]
	file := cmp.Or(l.ClientCAFile, c.TLS.ClientCAFile)
	if file == "" || l.ClientCert == "none" {
		return ClientAuth{}
	}
	return ClientAuth{
		CAFile: file, CRLFile: l.ClientCRLFile, Required: l.ClientCert != "optional",
		Strict: slices.Contains(c.OpenSSL.StrictCAFiles, file),
	}
}

// AllowsAnonymous reports whether the named listener is set to admit clients without credentials.
func (c Config) AllowsAnonymous(listener string) bool {
	allow := c.Listeners[listener].AllowAnonymous
	return allow != nil && *allow
}

// RequiresLogin reports whether the named listener is set to refuse clients without credentials.
func (c Config) RequiresLogin(listener string) bool {
	allow := c.Listeners[listener].AllowAnonymous
	return allow != nil && !*allow
}

// CertificateLogin reports whether a client certificate names the user on the given listener.
func (c Config) CertificateLogin(listener string) bool {
	return c.Listeners[listener].Identity == "certificate"
}

// RequiresTLS13 reports whether the named listener refuses clients that support only TLS 1.2.
func (c Config) RequiresTLS13(listener string) bool {
	return c.Listeners[listener].MinTLSVersion == "1.3"
}

// AddressLimit returns how many connections one address may have on the named listener. 0 means no limit.
func (c Config) AddressLimit(listener string) int {
	return *cmp.Or(c.Listeners[listener].MaxConnectionsPerAddress, &c.MaxConnectionsPerAddress)
}

// CheckListeners validates node.advertise_host, allowed_hosts and the "listeners" section, and returns every error. The usesTLS
// map says, for each listener name, whether that listener uses TLS. It must include disabled listeners.
func (l *Loaded) CheckListeners(usesTLS map[string]bool) []error {
	k := checker{origins: l.origins}
	advertised := l.Config.Node.AdvertiseHost
	// Java cannot parse a URL whose host has an underscore.
	unreachable := advertised != "" &&
		(checkHost(advertised) != nil || net.ParseIP(advertised).IsUnspecified() || strings.Contains(advertised, "_"))
	if unreachable {
		k.fail("node.advertise_host", "clients cannot connect to %q: "+
			"use this broker's host name or IP address, without a port, brackets or underscores", advertised)
	}
	for _, host := range l.Config.AllowedHosts {
		if _, err := path.Match(host, ""); err != nil || host == "" || strings.ContainsAny(host, "/: ") {
			k.fail("allowed_hosts", "invalid host %q: use a name without a scheme or port, "+
				"such as mq.example.org or *.example.org", host)
		}
	}

	known := slices.Sorted(maps.Keys(usesTLS))
	invalidNetwork := func(p netip.Prefix) bool { return !p.IsValid() || p.Addr().Is4In6() }
	for _, name := range slices.Sorted(maps.Keys(l.Config.Listeners)) {
		key := "listeners." + name
		s := l.Config.Listeners[name]
		wantsCert := s.ClientCert != "" && s.ClientCert != "none"
		certLogin := l.Config.CertificateLogin(name)
		isTLS, exists := usesTLS[name]
		switch {
		case !exists:
			k.fail(key, "unknown listener; the names are %v%s", known, didYouMean(name, known))
		case !isTLS && (wantsCert || certLogin || s.ClientCAFile != "" || s.ClientCRLFile != ""):
			k.fail(key, "client certificates need a TLS listener, and %s does not use TLS", name)
		case !isTLS && s.MinTLSVersion != "":
			k.fail(key+".min_tls_version", "has no effect, because %s does not use TLS; set it for %[1]s_tls", name)
		case wantsCert && l.Config.ClientAuth(name).CAFile == "":
			k.fail(key+".client_cert", "requires %s.client_ca_file or tls.client_ca_file", key)
		case s.ClientCert == "none" && s.ClientCAFile != "":
			k.fail(key+".client_ca_file", "has no effect, because client_cert is none")
		case s.ClientCRLFile != "" && l.Config.ClientAuth(name).CAFile == "":
			k.fail(key+".client_crl_file", "requires %s.client_ca_file or tls.client_ca_file, "+
				"and a client_cert other than none", key)
		case certLogin && s.ClientCert == "none":
			k.fail(key+".identity", "certificate has no effect, because client_cert is none")
		case certLogin && l.Config.ClientAuth(name).CAFile == "":
			k.fail(key+".identity", "certificate requires %s.client_ca_file or tls.client_ca_file", key)
		case certLogin && l.Config.AllowsAnonymous(name) && l.Config.ClientAuth(name).Required:
			k.fail(key+".allow_anonymous",
				"has no effect, because every client logs in with a certificate; set client_cert to optional")
		case slices.ContainsFunc(s.TrustedProxies, invalidNetwork):
			k.fail(key+".trusted_proxies", "each entry must be a network such as 10.0.0.0/24 or 2001:db8::/64")
		}
	}
	return k.errs
}
