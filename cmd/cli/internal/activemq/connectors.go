package activemq

import (
	"cmp"
	"maps"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/configs"
)

// connector is a transportConnector that becomes a listener.
type connector struct {
	*element
	options  *element
	protocol string
	prefix   string // of the listener's key: "", "tls_", "ws_" or "ws_tls_"
	host     string
	port     string
}

func (k *connector) key() string { return k.protocol + "." + k.prefix + "listen" }

// setting returns the key of a setting under "listeners".
func (k *connector) setting(name string) string {
	return "listeners." + strings.TrimSuffix(k.protocol+"_"+k.prefix, "_") + "." + name
}

// parseConnector returns nil, after reporting why, if no listener can replace the element.
func parseConnector(e *element) *connector {
	if e.omitUnresolved() {
		return nil
	}
	address, query, _ := strings.Cut(strings.TrimSpace(e.get("uri", "")), "?")
	scheme, _, _ := strings.Cut(address, ":")
	parts := strings.Split(scheme, "+")
	k := &connector{element: e, protocol: "openwire"}
	switch parts[0] {
	case "tcp", "nio", "ssl":
	case "auto":
		e.note(notes.Changed, "%s: the port serves only OpenWire; other protocols need listeners of their own", e.label())
	case "amqp", "stomp", "mqtt":
		k.protocol = parts[0]
	case "ws", "wss":
		k.protocol = "stomp"
		k.prefix = "ws_"
		e.note(notes.Changed, "%s: the port serves only STOMP; "+
			"see mqtt.ws_listen for MQTT, and allowed_origins for pages from other hosts", e.label())
	default:
		e.omit(notes.NotSupported, "LeaseMQ has no "+scheme+" transport")
		return nil
	}
	if slices.Contains(parts, "ssl") || scheme == "wss" {
		k.prefix += "tls_"
	}
	u, err := url.Parse(address)
	if err != nil || u.Port() == "" {
		e.omit(notes.NotSupported, "it is LEFT OUT: its uri must have the form SCHEME://HOST:PORT")
		return nil
	}
	k.host = u.Hostname()
	k.port = u.Port()
	if k.host == "" || k.host == "localhost" {
		k.host = "127.0.0.1"
	}
	k.options = e.options("uri", query)
	for _, spelling := range []string{"wireFormat.maxFrameSize", "maximumConnections"} {
		name := strings.TrimPrefix(spelling, "wireFormat.")
		if k.options.has(name) && !strings.Contains("&"+query, "&"+spelling+"=") {
			e.note(notes.Changed, "%s: %s is converted, although ActiveMQ expects the spelling %s", e.label(), name, spelling)
		}
	}
	e.ignore("name")
	return k
}

// connectors converts the transport connectors. No other listener for clients stays open.
func (c *converter) connectors(l *logins) {
	byKey := map[string]*connector{}
	var list []*connector
	for _, e := range c.broker.child("transportConnectors").all("transportConnector") {
		k := parseConnector(e)
		if k == nil {
			continue
		}
		if first := byKey[k.key()]; first != nil {
			k.options.name = e.name // keeps the options out of the report
			e.omit(notes.NotSupported, k.key()+" takes one address; move the clients of port "+k.port+" to port "+first.port)
			continue
		}
		byKey[k.key()] = k
		list = append(list, k)
		c.frontends = appendNew(c.frontends, k.protocol)
	}
	if len(list) == 0 {
		c.broker.note(notes.Changed, "the broker has no usable transportConnector, so OpenWire listens on 127.0.0.1:61616")
		list = []*connector{{protocol: "openwire", host: "127.0.0.1", port: "61616"}}
		c.frontends = []string{"openwire"}
	}
	c.set("frontends", c.frontends)
	for _, protocol := range c.frontends {
		c.set(protocol+".listen", "")
		if protocol == "stomp" || protocol == "mqtt" {
			c.set(protocol+".ws_listen", "")
		}
	}
	for _, k := range list {
		c.listener(k, l)
	}
	c.connectionLimits(list)
	c.messageSize(list)
}

func (c *converter) listener(k *connector, l *logins) {
	c.set(k.key(), net.JoinHostPort(k.host, k.port))
	mutualTLS := c.tls(k, l)
	switch {
	case l == nil && !mutualTLS && !net.ParseIP(k.host).IsLoopback():
		k.note(notes.Changed, "%s: allow_anonymous is set, so anyone who can reach port %s has full access, as on ActiveMQ",
			k.label(), k.port)
		c.set(k.setting("allow_anonymous"), true)
	case l != nil && l.admitsAnonymous():
		c.set(k.setting("allow_anonymous"), true)
	}
	if k.protocol == "stomp" {
		k.note(notes.Changed, "%s: a STOMP message without a persistent header is persistent", k.label())
	}
	if k.protocol == "amqp" && k.options.get("transformer", "") != "jms" {
		k.note(notes.Changed,
			"%s: AMQP messages are always converted for other protocols, as with transformer=jms", k.label())
	}
	if k.protocol == "openwire" && k.flag("updateClusterClients", false) {
		c.set("openwire.update_cluster_clients", true)
		if k.flag("rebalanceClusterClients", false) {
			c.set("openwire.rebalance_cluster_clients", true)
		}
		k.note(notes.Changed, "updateClusterClients: clients learn the brokers of this cluster, not those behind bridges")
	}
}

// tls converts a connector's TLS options, and reports whether it requires client certificates.
func (c *converter) tls(k *connector, l *logins) (mutual bool) {
	if !strings.HasSuffix(k.prefix, "tls_") {
		return false
	}
	if l != nil && l.plugin.name == dualPlugin {
		l.plugin.fail("%s: logins by certificate cannot be converted; "+
			"remove the TLS connectors, and set up listeners with identity: certificate by hand; "+
			"these admit every certificate of their CA, so give permissions only to the listed users", dualPlugin)
	}
	c.NeedsCertificate = true
	c.set("tls.cert_file", configDir+CertificateFile)
	c.set("tls.key_file", configDir+KeyFile)
	k.note(notes.Changed, "%s: it has a new certificate for localhost; replace %s and %s with those from your key store",
		k.label(), CertificateFile, KeyFile)
	switch versions := splitList(k.options.get("enabledProtocols", "")); {
	case slices.Contains(versions, "TLSv1.3") && !slices.Contains(versions, "TLSv1.2"):
		c.set(k.setting("min_tls_version"), "1.3")
		if len(versions) > 1 {
			k.options.note(notes.Changed, "enabledProtocols: the listener accepts only TLS 1.3")
		}
	case len(versions) > 0:
		k.options.note(notes.Changed, "enabledProtocols: the listener accepts TLS 1.2 and 1.3")
	}
	if !k.options.flag("needClientAuth", false) {
		return false
	}
	revocations := false
	c.broker.walk(func(e *element) { revocations = revocations || e.has("crlPath") })
	switch {
	case k.options.flag("verifyHostName", false):
		k.options.fail("needClientAuth with verifyHostName: LeaseMQ cannot check a client's host name")
	case revocations:
		k.options.fail("needClientAuth with crlPath: convert a copy without crlPath, "+
			"and set %s to that list, in PEM format, before you start the broker", k.setting("client_crl_file"))
	case c.clientCA == "":
		k.options.fail("needClientAuth: Java trust stores cannot be read; " +
			"export yours with keytool -list -rfc, and pass the file with --client-ca")
	}
	c.set(k.setting("client_ca_file"), c.addFile("client-ca.pem", c.clientCA))
	c.set(k.setting("client_cert"), "required")
	c.set(k.setting("identity"), "password") // on ActiveMQ, only the certificate plugins make a certificate a login
	return true
}

// connectionLimits converts maximumConnections. The listeners of a protocol share one setting.
func (c *converter) connectionLimits(list []*connector) {
	limits := map[string]int64{}
	for _, k := range list {
		limits[k.protocol] = max(limits[k.protocol], k.options.bounded("maximumConnections", 0, 1_000_000))
	}
	for _, k := range list {
		if limit := limits[k.protocol]; k.options.integer("maximumConnections", 0) < limit && limit > 0 {
			k.note(notes.Changed, "%s: maximumConnections is %d, as for the protocol's other listeners", k.label(), limit)
		} else if limit == 0 && k.element != nil {
			k.note(notes.Changed, "%s: without maximumConnections, the default of %s.max_connections applies",
				k.label(), k.protocol)
		}
	}
	for _, protocol := range slices.Sorted(maps.Keys(limits)) {
		if limits[protocol] > 0 {
			c.set(protocol+".max_connections", limits[protocol])
		}
	}
}

// messageSize converts maxFrameSize. It never exceeds the default, because the broker would then start only with much memory.
func (c *converter) messageSize(list []*connector) {
	standard := configs.DefaultProtocols().MaxMessageSize
	limit := int64(1 << 10)
	for _, k := range list {
		size := max(k.options.integer("maxFrameSize", 0), 0)
		limit = max(limit, min(cmp.Or(size, standard), standard))
	}
	if limit != standard {
		c.set("max_message_size", limit)
	}
	for _, k := range list {
		if size := k.options.integer("maxFrameSize", 0); k.element != nil && size != limit {
			k.note(notes.Changed, "maxFrameSize of %s: messages are limited to %d bytes; "+
				"max_message_size allows up to 100MiB with a large node.memory_limit", k.label(), limit)
		}
	}
}
