package push

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/plugins"
)

// Audience identifies the TCP clients that can use the same addresses of other brokers.
type Audience struct {
	TLS   bool
	Local bool // the client has connected from a loopback address
}

// Audience returns the audience that the client belongs to.
func (c *Conn) Audience() Audience {
	return Audience{TLS: frontends.IsTLS(c.Socket), Local: isLoopback(c.Socket.RemoteAddr().String())}
}

// Brokers returns the addresses that an audience can fail over to. They use TLS if and only if the audience does. Pass
// them only to clients that have logged in.
//
// Available brokers come first. Among them, this shard precedes the others, and primaries precede standbys. Unavailable
// brokers cost a client a connection timeout, so they are listed only if it would otherwise have no second address.
func (s *Server) Brokers(a Audience) []plugins.BrokerAddress {
	host := &s.options.Host
	listener := s.options.Name
	if a.TLS {
		listener += "_tls"
	}
	list := host.Brokers(listener)
	slices.SortStableFunc(list, func(x, y plugins.BrokerAddress) int {
		return cmp.Or(
			trueFirst(x.Available, y.Available),
			trueFirst(x.Shard == host.Shard, y.Shard == host.Shard),
			trueFirst(x.Preferred, y.Preferred),
		)
	})
	var usable []plugins.BrokerAddress
	seen := map[string]bool{} // several brokers may advertise one load balancer
	for _, b := range list {
		if !seen[b.Address] && (a.Local || !isLoopback(b.Address)) {
			usable = append(usable, b)
			seen[b.Address] = true
		}
	}
	unavailable := func(b plugins.BrokerAddress) bool { return !b.Available }
	if available := slices.IndexFunc(usable, unavailable); available >= 2 {
		return usable[:available]
	}
	return usable
}

func trueFirst(x, y bool) int {
	switch {
	case x == y:
		return 0
	case x:
		return -1
	}
	return 1
}

func isLoopback(address string) bool {
	a, err := netip.ParseAddrPort(address)
	return err == nil && a.Addr().IsLoopback()
}
