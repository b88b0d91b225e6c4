// Package hostaddr finds the IP addresses that a cluster node binds and announces to its peers.
//
// Nodes resolve their own names at startup and exchange only IP addresses, so a failover never depends on DNS. In a
// container network, a new container's name may not resolve yet, or may still resolve to the previous container. The
// methods of [Finder] therefore retry until they have a usable address or their context is canceled.
package hostaddr

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

const (
	retryInterval = 500 * time.Millisecond
	warnInterval  = 10 * time.Second
	lookupTimeout = 10 * time.Second
	probeTimeout  = 500 * time.Millisecond
	// staleWait is how long to wait for an outdated DNS record to expire. It exceeds the 30 s for which Kubernetes
	// caches DNS records.
	staleWait = time.Minute
)

// Finder finds this machine's addresses.
type Finder struct {
	// Lookup resolves a host name or an IP address, like [net.Resolver.LookupNetIP].
	Lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)
	Logger *slog.Logger
}

// Bind converts a listener's HOST:PORT to an IP address and port. If HOST is a name, Bind waits until the name resolves
// to an address of this machine.
func (f Finder) Bind(ctx context.Context, address string) (netip.AddrPort, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return netip.AddrPort{}, err
	}
	ip, err := netip.ParseAddr(host)
	if err != nil {
		ip, err = f.retry(ctx, func() (netip.Addr, error) {
			ips, err := f.resolve(ctx, host)
			if err != nil {
				return netip.Addr{}, err
			}
			return firstLocal(host, ips)
		})
	}
	if err != nil {
		return netip.AddrPort{}, err
	}
	return netip.ParseAddrPort(net.JoinHostPort(ip.Unmap().String(), port))
}

// Advertise resolves the host at which peers reach this node. The bind argument is the address of one of the node's
// listeners. That listener must not be open yet.
//
// If a name resolves to an address that this machine does not have, either the DNS record is outdated or the node is
// behind NAT. Advertise accepts such an address in two cases:
//   - A test connection to the address reaches this machine.
//   - An outdated record would have expired by now (see staleWait). This case is needed because some NAT devices
//     do not forward connections that come from the inside.
func (f Finder) Advertise(ctx context.Context, host string, bind netip.AddrPort) (netip.Addr, error) {
	if ip, err := netip.ParseAddr(strings.Trim(host, "[]")); err == nil {
		return ip.Unmap(), nil
	}
	began := time.Now()
	return f.retry(ctx, func() (netip.Addr, error) {
		ips, err := f.resolve(ctx, host)
		if err != nil || slices.Contains(ips, bind.Addr()) {
			return bind.Addr(), err
		}
		ip, err := firstLocal(host, ips)
		if err != nil && (time.Since(began) > staleWait || forwardsTo(ips[0], bind)) {
			return ips[0], nil
		}
		return ip, err
	})
}

// Detect chooses the address to announce for a wildcard listener. The hosts argument lists the cluster's nodes. In
// order of preference, Detect chooses:
//   - An address of this machine that one of the hosts resolves to.
//   - The local address from which this machine would connect to one of the hosts.
//   - This machine's address, if it has only one. If there are no hosts, any of its addresses will do.
//
// It chooses a loopback address only if all the hosts have loopback addresses.
func (f Finder) Detect(ctx context.Context, hosts []string) (netip.Addr, error) {
	return f.retry(ctx, func() (netip.Addr, error) {
		ips, err := f.resolveAll(ctx, hosts)
		// A host that cannot be resolved may be another machine, which could not reach a loopback address.
		if err != nil || slices.ContainsFunc(ips, netip.Addr.IsGlobalUnicast) {
			ips = slices.DeleteFunc(ips, netip.Addr.IsLoopback)
		}

		if i := slices.IndexFunc(ips, isLocal); i >= 0 {
			return ips[i], nil
		}
		for _, ip := range ips {
			if source := sourceFor(ip); source.IsValid() {
				return source, nil
			}
		}
		own := interfaceAddrs()
		if len(own) == 1 {
			return own[0], nil
		}
		if len(hosts) == 0 { // no other node depends on the choice
			return append(own, netip.AddrFrom4([4]byte{127, 0, 0, 1}))[0], nil
		}
		return netip.Addr{}, fmt.Errorf("cannot choose among this machine's addresses %v; "+
			"check cluster.join or set cluster.advertise: %w",
			own, cmp.Or(err, errors.New("no route to the other nodes")))
	})
}

// resolveAll resolves the hosts concurrently. It returns the addresses that it has found, and the first error.
func (f Finder) resolveAll(ctx context.Context, hosts []string) ([]netip.Addr, error) {
	found := make([][]netip.Addr, len(hosts))
	errs := make([]error, len(hosts))
	var lookups sync.WaitGroup
	for i, host := range hosts {
		lookups.Go(func() { found[i], errs[i] = f.resolve(ctx, host) })
	}
	lookups.Wait()
	return slices.Concat(found...), cmp.Or(errs...)
}

// retry calls find until it succeeds or ctx is canceled.
func (f Finder) retry(ctx context.Context, find func() (netip.Addr, error)) (netip.Addr, error) {
	var warned time.Time
	for {
		ip, err := find()
		if err == nil {
			return ip, nil
		}
		if time.Since(warned) >= warnInterval {
			f.Logger.Warn("waiting for this node's address", "error", err)
			warned = time.Now()
		}
		if !wait.For(ctx.Done(), retryInterval) {
			return netip.Addr{}, fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}

// resolve returns a host's addresses, with routable ones first and IPv4 before IPv6. The order does not depend on the
// DNS response, so all listeners that use one name get the same address.
func (f Finder) resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	ips, err := f.Lookup(ctx, "ip", host)
	var routable, others []netip.Addr
	for _, ip := range ips {
		if ip = ip.Unmap(); ip.IsGlobalUnicast() {
			routable = append(routable, ip)
		} else {
			others = append(others, ip)
		}
	}
	slices.SortFunc(routable, netip.Addr.Compare)
	slices.SortFunc(others, netip.Addr.Compare)
	return append(routable, others...), err
}

// firstLocal returns the first address in ips that belongs to this machine. The host argument is the name that resolved
// to ips, and is used only in the error message.
func firstLocal(host string, ips []netip.Addr) (netip.Addr, error) {
	if i := slices.IndexFunc(ips, isLocal); i >= 0 {
		return ips[i], nil
	}
	return netip.Addr{}, fmt.Errorf("%s resolves to %v, which is not an address of this machine", host, ips)
}

func isLocal(ip netip.Addr) bool {
	return ip.IsLoopback() || sourceFor(ip) == ip || slices.Contains(interfaceAddrs(), ip)
}

// interfaceAddrs returns this machine's routable addresses, or nil if they cannot be listed.
func interfaceAddrs() (ips []netip.Addr) {
	addrs, _ := net.InterfaceAddrs()
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
			ips = append(ips, p.Addr())
		}
	}
	return ips
}

// sourceFor returns the address from which this machine reaches ip, or the zero Addr if there is no route. It sends no
// packets.
func sourceFor(ip netip.Addr) netip.Addr {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip, 1)))
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
}

// forwardsTo reports whether connections to ip reach this machine, for example through NAT. It listens on the bind
// address, connects to ip at the same port, and checks that the connection arrives at the listener.
func forwardsTo(ip netip.Addr, bind netip.AddrPort) bool {
	ln, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(bind))
	if err != nil {
		return false
	}
	defer ln.Close()
	out, err := net.DialTimeout("tcp", netip.AddrPortFrom(ip, bind.Port()).String(), probeTimeout)
	if err != nil {
		return false
	}
	defer out.Close()
	deadline := time.Now().Add(probeTimeout)
	_ = ln.SetDeadline(deadline)
	in, err := ln.Accept()
	if err != nil {
		return false
	}
	defer in.Close()
	// A peer may have connected first. Send a random token to verify that the accepted connection is our own.
	token := rand.Text()
	received := make([]byte, len(token))
	_, _ = io.WriteString(out, token)
	_ = in.SetDeadline(deadline)
	_, err = io.ReadFull(in, received)
	return err == nil && string(received) == token
}
