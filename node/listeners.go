package node

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"

	"github.com/leasemq/broker/cluster/relay"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/internal/connlimit"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

const (
	adminListener    = "admin"
	adminTLSListener = "admin_tls"
	metricsListener  = "metrics"
)

func adminListeners(c configs.Admin) []plugins.Listener {
	return pluginhost.WithAddress([]plugins.Listener{
		{Name: adminListener, Address: c.Listen},
		{Name: adminTLSListener, Address: c.TLSListen, TLS: true},
		{Name: metricsListener, Address: c.MetricsListen},
	})
}

// plainTextWarnings reports the listeners without TLS that other machines can reach. It omits the metrics listener,
// which carries no credentials or messages and has no TLS variant.
func plainTextWarnings(c configs.Config, s *pluginhost.Set) []string {
	listeners := adminListeners(c.Admin)
	for _, p := range s.Enabled() {
		if !c.Cluster.Witness {
			listeners = append(listeners, p.Listeners()...)
		}
	}
	var names []string
	for _, l := range listeners {
		addr, err := c.Resolve(l.Address)
		if err == nil && !l.TLS && l.Name != metricsListener && (configs.Config{}).CheckExposure(addr) != nil {
			names = append(names, l.Name+" on "+addr)
		}
	}
	if names == nil {
		return nil
	}
	return []string{
		"listeners without TLS can be reached from other machines, " +
			"so passwords and messages travel in plain text: " + strings.Join(names, ", "),
	}
}

// anonymousListeners returns the sorted names of the listeners that have allow_anonymous set.
func anonymousListeners(c configs.Config) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.Listeners)), func(name string) bool {
		return !c.AllowsAnonymous(name)
	})
}

func anonymousWarnings(c configs.Config) []string {
	if names := anonymousListeners(c); len(names) > 0 && c.ACLFile == "" {
		return []string{
			"anonymous clients can use every queue and topic through " + strings.Join(names, ", ") +
				"; set acl_file to limit them",
		}
	}
	return nil
}

// sockets maps listener names to sockets. They stay bound when the node switches between primary and standby.
type sockets map[string]*relay.Socket

func (s sockets) close() {
	for _, socket := range s {
		socket.Close()
	}
}

// bind opens a socket for each listener that has none, adds the socket to the given map and records its address.
func (n *Node) bind(ctx context.Context, list []plugins.Listener, into sockets) error {
	listen := n.opts.listen
	if listen == nil {
		listen = new(net.ListenConfig).Listen
	}
	for _, l := range list {
		if into[l.Name] != nil {
			continue
		}
		addr, err := n.config.Resolve(l.Address)
		if l.TLS && n.files.certs == nil {
			err = errors.New("TLS requires tls.cert_file and tls.key_file")
		}
		if err == nil && n.config.Clustered() {
			var resolved netip.AddrPort
			resolved, err = n.addressFinder().Bind(ctx, addr)
			addr = resolved.String()
		}
		var ln net.Listener
		if err == nil {
			ln, err = listen(ctx, "tcp"+n.config.Listeners[l.Name].IPVersion, addr)
		}
		if errors.Is(err, syscall.EADDRINUSE) {
			err = fmt.Errorf("%w; %s", err, portAdvice(n.config, l.Name))
		}
		if err != nil {
			return fmt.Errorf("listen for %s: %w", l.Name, err)
		}
		ln = relay.TrustProxies(ln, n.config.Listeners[l.Name].TrustedProxies, n.memory.clients, n.log)
		n.addrs[l.Name] = ln.Addr().String()
		into[l.Name] = relay.NewSocket(ln)
	}
	return nil
}

// portAdvice says how to move a listener whose port is in use.
func portAdvice(c configs.Config, listener string) string {
	const advice = "stop the program that uses this port, or choose another"
	if listener == metricsListener {
		listener = "admin_metrics"
	}
	for _, f := range c.Fields() {
		if f.Flag != "" && strings.ReplaceAll(f.Key, ".", "_") == listener+"_listen" {
			return fmt.Sprintf("%s with --%s or %s", advice, f.Flag, f.Key)
		}
	}
	return advice
}

// secure applies the listener's TLS settings and per-address limit to ln.
func (n *Node) secure(l plugins.Listener, ln net.Listener) net.Listener {
	var config *tls.Config
	var revocations *frontends.Revocations
	if l.TLS {
		config, revocations = n.files.certs.server(l, n.now)
	}
	warnings := frontends.NewSampledLogger(l.Name, "connection limit reached", n.log)
	handshakes := frontends.NewSampledLogger(l.Name, "TLS handshake failed", n.log)
	return frontends.NewListener(ln, frontends.Limits{
		TLS:            config,
		Revocations:    revocations,
		AllowAnonymous: n.config.AllowsAnonymous(l.Name),
		// checkLogins sees only this node's files, and a cluster may lack the users that they list.
		RequireLogin:     n.config.RequiresLogin(l.Name) || identityUnstated(n.config, l),
		AnonymousRevoked: func() bool { return n.anonymousRevoked(l.Name) },
		CertificateLogin: n.config.CertificateLogin(l.Name),
		TrustNames:       n.config.Listeners[l.Name].Identity == "name",
		PerAddress:       n.config.AddressLimit(l.Name),
		OnDrop: func(remote net.Addr, reason string) {
			n.dropped.WithLabelValues(l.Name, reason).Inc()
			warnings.Warn(remote, "reason", reason)
		},
		OnHandshakeError: func(remote net.Addr, err error) {
			handshakes.Warn(remote, "listener", l.Name, "reason", fmt.Sprintf("%.300v", err))
		},
	}, n.log)
}

// limitConnections applies max_connections. A connection counts only after its client has logged in, so that clients
// without credentials cannot use up the limit. Logged-in clients leave an eighth of the process's file descriptors free.
// All clients together leave a tenth, for the store and the cluster.
func (n *Node) limitConnections() {
	const reason = "max_connections"
	warnings := frontends.NewSampledLogger("all", "connection limit reached", n.log)
	n.conns.shares.Max = n.config.MaxConnections
	if files := connlimit.OpenFiles(); files > 0 {
		n.conns.shares.Max = min(cmp.Or(n.config.MaxConnections, files), files-files/8)
		n.memory.clients.LimitFiles(files - files/10)
	}
	if len(anonymousListeners(n.config)) > 0 {
		n.conns.anonymousShare = "\x00anonymous" // not a valid user name
	}
	n.conns.checksPasswords = n.plugins.AuthRequired
	n.conns.onFull = func(protocol string, info plugins.ConnInfo) {
		n.dropped.WithLabelValues(protocol, reason).Inc()
		warnings.Warn(info.Principal.Remote, "reason", reason)
	}
}
