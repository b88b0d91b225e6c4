package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"

	"github.com/leasemq/broker/cluster/relay"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/plugins"
)

const (
	adminListener    = "admin"
	adminTLSListener = "admin_tls"
)

func adminListeners(c configs.Admin) []plugins.Listener {
	return withAddress([]plugins.Listener{{Name: adminListener, Address: c.Listen}, {Name: adminTLSListener, Address: c.TLSListen, TLS: true}})
}

// withAddress returns the enabled listeners. A listener is disabled if its address is empty.
func withAddress(list []plugins.Listener) []plugins.Listener {
	return slices.DeleteFunc(slices.Clone(list), func(l plugins.Listener) bool { return l.Address == "" })
}

// sockets maps listener names to sockets. They stay bound when the node switches between primary and standby.
type sockets map[string]*relay.Socket

func (s sockets) close() {
	for _, socket := range s {
		socket.Close()
	}
}

// bind opens a socket for each listener, adds the socket to the given map and records its address.
func (n *Node) bind(ctx context.Context, list []plugins.Listener, into sockets) error {
	for _, l := range list {
		addr, err := n.config.Resolve(l.Address)
		if l.TLS && n.files.certs == nil {
			err = errors.New("TLS requires tls.cert_file and tls.key_file")
		}
		var ln net.Listener
		if err == nil {
			ln, err = new(net.ListenConfig).Listen(ctx, "tcp", addr)
		}
		if errors.Is(err, syscall.EADDRINUSE) {
			err = fmt.Errorf("%w: choose another port, or move all listeners to another address with --listen", err)
		}
		if err != nil {
			return fmt.Errorf("listen for %s: %w", l.Name, err)
		}
		n.addrs[l.Name], into[l.Name] = ln.Addr().String(), relay.NewSocket(ln)
	}
	return nil
}

// secure wraps ln in TLS if the listener's configuration requires TLS.
func (n *Node) secure(l plugins.Listener, ln net.Listener) net.Listener {
	if !l.TLS {
		return ln
	}
	return tls.NewListener(ln, n.files.certs.server())
}
