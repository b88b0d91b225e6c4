package node

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node/offline"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// checkAdvertisedPorts refuses an advertise_port that no client would receive.
func checkAdvertisedPorts(c configs.Config, s *pluginhost.Set) (err error) {
	for _, name := range slices.Sorted(maps.Keys(c.Listeners)) {
		advertised := slices.ContainsFunc(s.Listeners(), func(l plugins.Listener) bool {
			return l.Name == name && l.Advertise
		})
		if c.Listeners[name].AdvertisePort != nil && !advertised {
			err = errors.Join(err, fmt.Errorf("listeners.%s.advertise_port: "+
				"has no effect, because clients are not sent this listener's address; "+
				"set update_cluster_clients if the protocol has it", name))
		}
	}
	return err
}

// advertisedAddresses returns the HOST:PORT at which clients reach each advertised listener, by name. The machine argument
// is the default host for a listener that is bound to all interfaces.
func (n *Node) advertisedAddresses(machine string) map[string]string {
	addresses := map[string]string{}
	var listeners []plugins.Listener
	for _, p := range n.plugins.Enabled() {
		listeners = append(listeners, p.Listeners()...)
	}
	for _, l := range listeners {
		// Unlike the bound address, the configured one keeps a host name. A standby on a shared directory has no other.
		configured, _ := n.config.Resolve(l.Address) // an invalid address yields no port
		host, _, _ := net.SplitHostPort(configured)
		_, port, _ := net.SplitHostPort(cmp.Or(n.addrs[l.Name], configured))
		if p := n.config.Listeners[l.Name].AdvertisePort; p != nil {
			port = strconv.Itoa(*p)
		}
		if !l.Advertise || port == "" || port == "0" {
			continue
		}
		if host == "" || net.ParseIP(host).IsUnspecified() {
			host = machine
		}
		host = cmp.Or(n.config.Node.AdvertiseHost, host)
		addresses[l.Name] = net.JoinHostPort(host, port)
		n.log.Info("advertising a listener to clients", "listener", l.Name, "address", addresses[l.Name])
		if l.TLS && n.files.certs != nil && n.files.certs.leaf().VerifyHostname(host) != nil {
			n.log.Warn("the certificate is not valid for the advertised host; "+
				"add the host to it, or set node.advertise_host", "listener", l.Name, "host", host)
		}
	}
	return addresses
}

// newAddressBook determines the advertised addresses of a broker that is not in a cluster.
func (n *Node) newAddressBook() *addressBook {
	machine, _ := os.Hostname()
	b := &addressBook{own: n.advertisedAddresses(cmp.Or(machine, "localhost")), log: n.log}
	switch {
	case len(b.own) == 0:
	case n.config.Storage.Shared:
		b.dir = filepath.Join(n.config.Storage.Dir, offline.AddressBookDir)
	default:
		n.log.Warn("this broker is standalone, so update_cluster_clients gives clients no other broker to fail over to")
	}
	return b
}

// brokerAddresses implements plugins.Host.Brokers.
func (n *Node) brokerAddresses(listener string) (list []plugins.BrokerAddress) {
	if n.replica == nil {
		if address := n.addressBook.own[listener]; address != "" {
			list = append(list, plugins.BrokerAddress{Address: address, Available: true, Preferred: true})
		}
		for _, standby := range n.addressBook.others(listener) {
			list = append(list, plugins.BrokerAddress{Address: standby})
		}
		return list
	}
	t := n.declared.term.Load() // unlike n.term, this is set before the first client logs in
	for _, b := range n.replica.AdvertisedBrokers(listener) {
		var state router.State
		if t != nil {
			state = t.router.ShardState(b.Shard)
		}
		if b.Shard == 0 {
			state = router.Active // also while it is the only shard, and has no state
		}
		// The cluster may refuse a shard that has no state yet.
		if state != "" && state != router.Retired {
			list = append(list, plugins.BrokerAddress{
				Address:   b.Address,
				Shard:     b.Shard,
				Available: b.Alive,
				Preferred: b.Primary && state == router.Active,
			})
		}
	}
	return list
}
