package replica

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/cluster/internal/gossip"
)

// absenceLimit is how long a stopped broker of another shard stays advertised. Only its own shard knows whether an
// operator has removed it.
const absenceLimit = 15 * time.Minute

// AdvertisedBroker is the address that a broker advertises for one of its listeners.
type AdvertisedBroker struct {
	Address        string // HOST:PORT
	Shard          int
	Alive, Primary bool
}

// AdvertisedBrokers returns the brokers of all shards that advertise the named listener, ordered by name. A stopped or
// unreachable broker of this shard is included until it is removed from the cluster. The call does not block.
func (r *Replica) AdvertisedBrokers(listener string) (list []AdvertisedBroker) {
	members, _ := r.members.gossip.WatchAll()
	members = slices.DeleteFunc(members, func(m gossip.Member) bool {
		gone := m.State != gossip.Alive && time.Since(m.Since) > absenceLimit
		return m.Node.Shard == r.opts.Shard || gone
	})
	members = append(members, r.members.nodes()...)
	slices.SortStableFunc(members, func(a, b gossip.Member) int { return strings.Compare(a.Node.Name, b.Node.Name) })
	primaries := announcedPrimaries(members)
	self := r.members.gossip.Self()
	if self.Node.PrimaryEpoch != 0 {
		primaries[r.opts.Shard] = self.Node // gossip may not have published the promotion yet
	}
	for _, m := range members {
		if address := advertisedAddress(m, listener, self.Address.Addr()); address != "" {
			n := m.Node
			alive := m.State == gossip.Alive
			list = append(list, AdvertisedBroker{address, n.Shard, alive, alive && primaries[n.Shard].Name == n.Name})
		}
	}
	return list
}

// setAdvertised stores the addresses in n, without repeating a host that they share.
func setAdvertised(n *gossip.Node, addresses map[string]string) {
	n.Advertised = map[string]string{}
	for listener, address := range addresses {
		host := address[:strings.LastIndexByte(address, ':')]
		n.AdvertisedHost = cmp.Or(n.AdvertisedHost, host)
		if host == n.AdvertisedHost {
			address = address[len(host):]
		}
		n.Advertised[listener] = address
	}
}

// advertisedAddress returns the address of a member's listener. It returns "" if there is none, or if it is a loopback
// address on a machine other than self.
func advertisedAddress(m gossip.Member, listener string, self netip.Addr) string {
	address := m.Node.Advertised[listener]
	if strings.HasPrefix(address, ":") {
		address = m.Node.AdvertisedHost + address
	}
	sameMachine := m.Address.Addr() == self || m.Address.Addr().IsLoopback()
	if a, err := netip.ParseAddrPort(address); err == nil && a.Addr().IsLoopback() && !sameMachine {
		return ""
	}
	return address
}
