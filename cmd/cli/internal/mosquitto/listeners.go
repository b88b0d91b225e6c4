package mosquitto

import (
	"cmp"
	"math"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/configs"
)

const defaultPort = 1883

// listener is one of Mosquitto's listeners.
type listener struct {
	*block
	host string // empty for all addresses
	port int64

	webSocket, tls    bool
	clientCertificate bool // require_certificate, on a TLS listener
	certificateLogin  bool // use_identity_as_username, on a TLS listener
	anonymous         bool
	nameAsClientID    bool // use_username_as_clientid
	passwords, acl    directive
}

// name returns the name of LeaseMQ's listener of the same kind.
func (l *listener) name() string {
	name := "mqtt"
	if l.webSocket {
		name += "_ws"
	}
	if l.tls {
		name += "_tls"
	}
	return name
}

// hasLogin reports whether some client could log in.
func (l *listener) hasLogin() bool {
	if l.certificateLogin {
		return l.clientCertificate // otherwise, Mosquitto does not ask for the certificate
	}
	return l.anonymous || l.passwords.present()
}

// takesAnyName reports whether a client can claim to be any user.
func (l *listener) takesAnyName() bool { return !l.certificateLogin && !l.passwords.present() }

// convertListeners sets the addresses and logins of the listeners, and returns the listeners that LeaseMQ will open.
func (c *converter) convertListeners() (open []*listener) {
	c.set(c.main, "mqtt.listen", "")
	c.set(c.main, "mqtt.ws_listen", "")
	for _, l := range c.findListeners() {
		if l.get("protocol").is("http_api") {
			c.note(l.start, notes.NotSupported, "there is no http_api; use the admin API and its console")
			continue
		}
		c.readListener(l)
		same := slices.IndexFunc(open, func(other *listener) bool { return other.name() == l.name() })
		switch {
		case l.port == 0:
			c.refuse(l.start, "Unix sockets are not supported; use a port on 127.0.0.1, "+
				"with password_file and 'allow_anonymous false', because every local user can reach it")
		case l.port < 0 || l.port > math.MaxUint16:
			c.refuse(l.start, "invalid port %d", l.port)
		case !l.hasLogin():
			c.note(l.start, notes.Changed, "port %d stays closed, because nobody could log in there; "+
				"it needs password_file, allow_anonymous or client certificates", l.port)
			if same < 0 { // the port can be open nevertheless: after a reload, or because of a flag
				c.listeners[l.name()] = configs.Listener{AllowAnonymous: new(false)}
			}
		case same >= 0:
			c.refuse(l.start, "LeaseMQ has one listener each for TCP, TLS, WebSocket and WebSocket over TLS, "+
				"and %s is of the same kind; remove one, and move its clients to the other", open[same].start.position())
		default:
			c.openListener(l)
			open = append(open, l)
		}
	}
	return open
}

// findListeners returns all listeners with their addresses.
func (c *converter) findListeners() (all []*listener) {
	unnamed := &c.setup.unnamed
	port := unnamed.get("port")
	host := unnamed.get("bind_address")
	if port.present() || host.present() {
		unnamed.start = cmp.Or(port, host)
		all = append(all, &listener{block: unnamed, host: host.value, port: cmp.Or(c.number(port), defaultPort)})
	} else {
		c.refuseStraySettings()
	}
	for _, b := range c.setup.listeners {
		l := &listener{block: b, port: c.number(b.start)}
		if host := b.start.word(1); !strings.HasPrefix(host, "#") {
			l.host = host
		}
		all = append(all, l)
	}
	if len(all) == 0 {
		c.note(c.main, notes.Changed, "without a listener line, only 127.0.0.1:%d is served, and not ::1", defaultPort)
		unnamed.start = c.main
		return []*listener{{block: unnamed, host: "127.0.0.1", port: defaultPort, anonymous: true}}
	}
	return all
}

// refuseStraySettings checks the settings that belong to no listener. Depending on its version, Mosquitto ignores them, or
// opens another listener for them.
func (c *converter) refuseStraySettings() {
	const problem = "Mosquitto's versions disagree about a listener's setting before any listener; " +
		"move it below its listener line, in the same file"
	for _, d := range c.setup.unnamed.settings {
		if d.is("false", "-1", "mqtt") || d.is(olderTLSVersions...) {
			c.note(d, notes.NotNeeded, "it is the default")
		} else {
			c.refuse(d, problem)
		}
	}
	for _, p := range c.setup.unnamed.plugins {
		c.refuse(p.start, problem)
	}
}

// readListener fills in the fields of l that come from its settings.
func (c *converter) readListener(l *listener) {
	protocol := l.get("protocol")
	if protocol.present() && !protocol.is("mqtt", "websockets") {
		c.refuse(protocol, "invalid value %.32q: use mqtt or websockets", protocol.word(0))
	}
	l.webSocket = protocol.is("websockets")

	cert := l.get("certfile")
	key := l.get("keyfile")
	if cert.present() != key.present() {
		c.refuse(cmp.Or(cert, key), "TLS needs both certfile and keyfile")
	}
	l.tls = cert.present()
	l.clientCertificate = c.boolean(l.get("require_certificate"), false) && l.tls
	l.certificateLogin = c.boolean(l.get("use_identity_as_username"), false) && l.tls
	for _, d := range l.all("cafile", "capath", "require_certificate", "use_identity_as_username", "tls_version") {
		if !l.tls && !d.is("false") {
			c.note(d, notes.NotNeeded, "Mosquitto also ignores it on a listener without certfile and keyfile")
		}
	}

	l.anonymous = c.boolean(c.setup.global.get("allow_anonymous"), l.anonymous)
	l.anonymous = c.boolean(l.get("allow_anonymous", "listener_allow_anonymous"), l.anonymous)
	l.nameAsClientID = c.boolean(l.get("use_username_as_clientid"), false)
	l.passwords = c.sameFile(append(c.setup.global.all("password_file"), l.all("password_file")...))
	l.acl = c.sameFile(append(c.setup.global.all("acl_file"), l.all("acl_file")...))
}

func (c *converter) openListener(l *listener) {
	// Mosquitto refuses a client without a user name if that name is to be its ID.
	settings := configs.Listener{AllowAnonymous: new(l.anonymous && !l.certificateLogin && !l.nameAsClientID)}
	switch {
	case l.certificateLogin:
		settings.Identity = "certificate"
	case l.takesAnyName() && l.acl.present():
		settings.Identity = "name" // the ACL's anonymous rules must not apply to a client that gives a name
	case l.clientCertificate:
		settings.Identity = "password"
	}
	if l.clientCertificate {
		settings.ClientCAFile = c.clientCA(l)
		settings.ClientCRLFile = c.requireFile(l.get("crlfile"))
	} else if d := l.get("crlfile"); d.present() {
		c.note(d, notes.NotNeeded, "Mosquitto also checks no certificates without TLS and require_certificate")
	}
	settings.MinTLSVersion = c.minTLSVersion(l)
	settings.IPVersion = c.ipVersion(l)
	host := cmp.Or(l.host, "0.0.0.0")
	if l.host == "" && settings.IPVersion == "6" {
		host = "::"
	}

	key := strings.Replace(l.name()+"_listen", "_", ".", 1)
	c.set(l.start, key, net.JoinHostPort(host, strconv.FormatInt(l.port, 10)))
	c.listeners[l.name()] = settings
	c.out.SetOrigin("listeners."+l.name(), l.start.origin())
	c.out.SetOrigin("listeners", c.main.origin())
	if c.out.Config.Admin.Listen == ":"+strconv.FormatInt(l.port, 10) {
		c.note(l.start, notes.Changed, "this is the admin listener's default port; that listener moves to a free one")
		c.set(l.start, "admin.listen", ":0")
	}
}

// mergeListeners copies the imported listener settings into each field that is still unset. A flag or YAML file replaces
// the whole "listeners" setting, which would otherwise drop an imported requirement such as client certificates.
func (c *converter) mergeListeners() {
	all := c.out.Config.Listeners
	for name, imported := range c.listeners {
		l := all[name]
		l.AllowAnonymous = cmp.Or(l.AllowAnonymous, imported.AllowAnonymous)
		l.IPVersion = cmp.Or(l.IPVersion, imported.IPVersion)
		l.MinTLSVersion = cmp.Or(l.MinTLSVersion, imported.MinTLSVersion)
		l.Identity = cmp.Or(l.Identity, imported.Identity)
		l.ClientCAFile = cmp.Or(l.ClientCAFile, imported.ClientCAFile)
		l.ClientCRLFile = cmp.Or(l.ClientCRLFile, imported.ClientCRLFile)
		all[name] = l
	}
}

// minTLSVersion returns the value of min_tls_version for a listener.
func (c *converter) minTLSVersion(l *listener) string {
	version := l.get("tls_version")
	switch {
	case !l.tls || !version.present() || version.is(olderTLSVersions...):
	case version.is("tlsv1.3"):
		return "1.3"
	default:
		c.refuse(version, "invalid value %.32q: use tlsv1.2 or tlsv1.3", version.word(0))
	}
	return ""
}

// ipVersion returns the value of ip_version for a listener. To Mosquitto, each wildcard address means one version.
func (c *converter) ipVersion(l *listener) string {
	domain := l.get("socket_domain")
	ip := net.ParseIP(l.host)
	switch {
	case domain.is("ipv4", "ipv6"):
		return strings.TrimPrefix(domain.word(0), "ipv")
	case domain.present():
		c.refuse(domain, "invalid value %.32q: use ipv4 or ipv6", domain.word(0))
	case ip.IsUnspecified() && ip.To4() != nil:
		return "4"
	case ip.IsUnspecified():
		return "6"
	}
	return ""
}

func (c *converter) clientCA(l *listener) string {
	if path := l.get("capath"); path.present() {
		c.refuse(path, "a directory of client CAs is not supported; "+
			"append those that have a hash link there to cafile")
	} else if !l.get("cafile").present() {
		c.refuse(l.get("require_certificate"), "add cafile, with the CAs that sign client certificates")
	}
	file := c.requireFile(l.get("cafile"))
	c.noteRootlessCAs(l.get("cafile"))
	rules := &c.out.Config.OpenSSL
	rules.StrictCAFiles = append(rules.StrictCAFiles, file)
	return file
}

func (c *converter) convertTLS(open []*listener) {
	var certs, keys []directive
	rules := &c.out.Config.OpenSSL
	for _, l := range open {
		if l.tls {
			certs = append(certs, l.get("certfile"))
			keys = append(keys, l.get("keyfile"))
			for _, d := range []directive{l.get("cafile"), l.get("capath")} {
				if _, err := os.Stat(d.value); err != nil && d.name == "capath" {
					c.note(d, notes.NotNeeded, "Mosquitto also ignores it: %v", err)
				} else if d.present() && !slices.Contains(rules.ChainSources, d.value) {
					rules.ChainSources = append(rules.ChainSources, d.value)
				}
			}
		}
	}
	c.setFile(c.sameFile(certs), "tls.cert_file")
	c.setFile(c.sameFile(keys), "tls.key_file")
}

// convertOrigins lets the same web pages use the WebSocket listeners. Mosquitto does not check the Host header.
func (c *converter) convertOrigins(open []*listener) {
	allowed := ""
	for _, l := range open {
		if !l.webSocket {
			continue
		}
		var origins []string
		for _, d := range l.all("websockets_origin") {
			if strings.ContainsAny(d.value, "*,") {
				c.refuse(d, "Mosquitto takes one origin without wildcards; repeat the line for each")
			}
			origins = append(origins, d.value)
		}
		slices.Sort(origins)
		own := cmp.Or(strings.Join(origins, ","), "*")
		if allowed != "" && own != allowed {
			c.refuse(l.start, "all WebSocket listeners must have the same websockets_origin lines; "+
				"list only the origins that all of them allow")
		}
		allowed = own
		c.set(cmp.Or(l.get("websockets_origin"), l.start), "allowed_origins", allowed)
		c.set(l.start, "allowed_hosts", "*")
	}
}

// sameFile returns the first directive, and refuses the others if they name another file.
func (c *converter) sameFile(all []directive) (first directive) {
	for _, d := range all {
		first = cmp.Or(first, d)
		if d.present() && d.value != first.value {
			advice := "run a broker for each, because a shared file would apply to the clients of both"
			if d.name == "certfile" || d.name == "keyfile" {
				advice = "use one file, or run a broker for each"
			}
			c.refuse(d, "LeaseMQ has one such file for all listeners, and %s names another; %s", first.position(), advice)
		}
	}
	return first
}

// requireFile returns the path in a directive, and refuses it if the file cannot be opened. It returns "" if d is absent.
func (c *converter) requireFile(d directive) string {
	if !d.present() {
		return ""
	}
	if f, err := os.Open(d.value); err != nil {
		c.refuse(d, "%v", err)
	} else {
		_ = f.Close() // nothing was written
	}
	return d.value
}

func (c *converter) setFile(d directive, key string) {
	if d.present() {
		c.set(d, key, c.requireFile(d))
	}
}
