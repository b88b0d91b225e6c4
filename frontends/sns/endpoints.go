package sns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasemq/broker/frontends/internal/awswire"
)

// errNotAllowed is wrapped by the errors for an endpoint that the broker must not call.
var errNotAllowed = errors.New("the endpoint is not allowed")

// allowList is the parsed setting sns.allowed_endpoints.
type allowList struct {
	rules []allowRule
	dev   bool // loopback and private addresses are allowed too
}

// allowRule has either a name or a network.
type allowRule struct {
	name    string // a host name, "*.DOMAIN" or "*"
	network netip.Prefix
	port    uint16 // 0 allows any
}

func parseAllowList(entries []string, dev bool) (*allowList, error) {
	list := &allowList{dev: dev}
	for _, entry := range entries {
		r := allowRule{name: strings.ToLower(entry)}
		valid := true
		if host, port, err := net.SplitHostPort(r.name); err == nil {
			n, _ := strconv.ParseUint(port, 10, 32)
			r.name = host
			r.port = uint16(n)
			valid = n > 0 && n < 1<<16
		}
		if ip, err := netip.ParseAddr(r.name); err == nil {
			r.name = ""
			r.network = netip.PrefixFrom(ip.Unmap(), ip.Unmap().BitLen())
		} else if r.network, err = netip.ParsePrefix(r.name); err == nil {
			r.name = ""
		} else if r.name != "*" {
			valid = valid && awswire.ValidName(strings.ReplaceAll(strings.TrimPrefix(r.name, "*."), ".", ""))
		}
		if !valid {
			return nil, fmt.Errorf(
				"invalid entry %q: use HOST[:PORT], *.DOMAIN[:PORT], a network such as 10.0.0.0/8, or *", entry)
		}
		list.rules = append(list.rules, r)
	}
	return list, nil
}

// allows reports whether the list allows a host name that has resolved to an address. Anyone can point a name at any
// address, so the less of the name a rule spells out, the fewer addresses it allows.
func (l *allowList) allows(host string, to netip.AddrPort) bool {
	ip := to.Addr()
	if l.dev && !isPublic(ip) {
		return true
	}
	return slices.ContainsFunc(l.rules, func(r allowRule) bool {
		switch {
		case r.port != 0 && r.port != to.Port():
			return false
		case r.name == "*":
			return isPublic(ip)
		case strings.HasPrefix(r.name, "*."):
			return strings.HasSuffix(host, r.name[1:]) && !ip.IsLoopback()
		}
		return r.name == host || r.network.Contains(ip)
	})
}

// mayAllow reports whether the list allows the host name for some address.
func (l *allowList) mayAllow(host string, port uint16) bool {
	return l.dev || slices.ContainsFunc(l.rules, func(r allowRule) bool { return r.name == "" }) ||
		l.allows(host, netip.AddrPortFrom(netip.AddrFrom4([4]byte{203, 0, 113, 1}), port))
}

func inAny(ip netip.Addr, networks ...string) bool {
	return slices.ContainsFunc(networks, func(n string) bool { return netip.MustParsePrefix(n).Contains(ip) })
}

func isPublic(ip netip.Addr) bool {
	return !ip.IsLoopback() &&
		!ip.IsPrivate() &&
		!inAny(ip, "100.64.0.0/10", "198.18.0.0/15", "240.0.0.0/4", "fec0::/10")
}

// isForbidden reports whether no setting can allow an address. Clouds serve credentials at link-local addresses and at a
// few others. The IPv6 networks in the list embed an IPv4 address, which could be one of those.
func isForbidden(ip netip.Addr) bool {
	if ip.IsLoopback() {
		return false
	}
	return !ip.IsGlobalUnicast() || inAny(ip,
		"0.0.0.0/8", "100.100.100.200/32", "168.63.129.16/32", "192.0.0.0/24",
		"fd00:ec2::/32", "fd20:ce::254/128", "::/96", "64:ff9b::/32", "2002::/16")
}

// endpointDialer connects only to the endpoints that the broker may call.
type endpointDialer struct {
	allowed  atomic.Pointer[allowList]
	ownAddrs func() map[string]string // see plugins.Host.Addrs
}

// isOwn reports whether one of this node's listeners has the address.
func (d *endpointDialer) isOwn(to netip.AddrPort) bool {
	for _, addr := range d.ownAddrs() {
		if !strings.HasSuffix(addr, ":"+strconv.Itoa(int(to.Port()))) {
			continue
		}
		local, err := net.InterfaceAddrs()
		return err != nil || to.Addr().IsLoopback() || slices.ContainsFunc(local, func(a net.Addr) bool {
			network, _ := netip.ParsePrefix(a.String())
			return network.Addr() == to.Addr()
		})
	}
	return false
}

// checkAddress returns an error that wraps errNotAllowed unless the broker may connect to an address of the host.
func (d *endpointDialer) checkAddress(host string, to netip.AddrPort) error {
	switch to = netip.AddrPortFrom(to.Addr().Unmap().WithZone(""), to.Port()); {
	case isForbidden(to.Addr()):
		return fmt.Errorf("%w: %s has a link-local, reserved or cloud metadata address", errNotAllowed, host)
	case !d.allowed.Load().allows(host, to):
		return notListed(host)
	case d.isOwn(to):
		return fmt.Errorf("%w: it is a port of the broker", errNotAllowed)
	}
	return nil
}

func notListed(host string) error {
	return fmt.Errorf("%w: %s is not in the setting sns.allowed_endpoints", errNotAllowed, host)
}

// splitHost returns the host name and port of an address. It fails without a DNS lookup if no address of the host can be
// allowed.
func (d *endpointDialer) splitHost(addr string) (host string, port uint16, err error) {
	host, digits, _ := net.SplitHostPort(addr)
	host = strings.TrimSuffix(strings.ToLower(host), ".")
	n, err := strconv.ParseUint(digits, 10, 16)
	if err != nil || !d.allowed.Load().mayAllow(host, uint16(n)) {
		return "", 0, notListed(host)
	}
	return host, uint16(n), nil
}

// dial checks each address just before it connects, so a name cannot resolve differently between the check and its use.
func (d *endpointDialer) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	host, _, err := d.splitHost(addr)
	if err != nil {
		return nil, err
	}
	dialer := net.Dialer{Timeout: requestTimeout, Control: func(_, resolved string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(resolved)
		if err != nil {
			return err
		}
		return d.checkAddress(host, to)
	}}
	return dialer.DialContext(ctx, network, addr)
}

// hostPort returns the address in a URL.
func hostPort(u *url.URL) string {
	defaultPorts := map[string]string{protocolHTTP: "80", protocolHTTPS: "443"}
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), defaultPorts[u.Scheme]))
}

// check reports early what dial would refuse for a valid URL. It accepts a name that does not resolve yet, such as that
// of a container that is still starting.
func (d *endpointDialer) check(ctx context.Context, endpoint string) error {
	u, err := url.Parse(endpoint)
	if err != nil {
		return err
	}
	host, port, err := d.splitHost(hostPort(u))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for _, ip := range ips {
		if err = d.checkAddress(host, netip.AddrPortFrom(ip, port)); err == nil {
			break
		}
	}
	return err
}
