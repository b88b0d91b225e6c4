package gossip

import (
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
)

// DefaultPort is used for seeds without a port.
const DefaultPort = 7946

// maxSeeds bounds Options.Seeds.
const maxSeeds = 64

// Options configures a Gossip.
type Options struct {
	ID      string // permanent ID of the node's data directory: 1 to 64 letters, digits, dots, - or _
	Cluster string // cluster name, sent with each packet: 1 to 64 letters, digits, - or _
	Node    Node   // initial metadata

	Bind netip.AddrPort // UDP and TCP address; port 0 picks a free port
	// Advertise is the address that other nodes connect to. It defaults to Bind, and is required if Bind is a wildcard
	// address. Port 0 means the port of Bind.
	Advertise netip.AddrPort
	// Seeds are the hosts to join, each with an optional port. Names are resolved on every attempt. The list
	// may include this node.
	Seeds []string
	// Keys are the encryption keys, each 16, 24 or 32 bytes long. The first key encrypts traffic, and every
	// key can decrypt it. A key is required unless Bind is a loopback address.
	Keys [][]byte

	Fast   bool         // for tests: detect failures in about 1 s instead of 7 s
	Logger *slog.Logger // defaults to slog.Default()
}

// timing holds intervals and timeouts.
type timing struct {
	retryMin, retryMax time.Duration // range of the delay before retrying an unreachable seed
	retryAlone         time.Duration // longest delay between retries while all seeds are unreachable
	rejoin             time.Duration // how often to contact the seeds again, which heals network partitions
	publish            time.Duration // minimum interval between metadata updates
	resolve            time.Duration // DNS timeout
	leave              time.Duration // timeout of each step of Leave
	conflict           time.Duration // how long an ID conflict is reported
}

func (o Options) timing() timing {
	if o.Fast {
		return timing{
			retryMin:   20 * time.Millisecond,
			retryMax:   200 * time.Millisecond,
			retryAlone: 200 * time.Millisecond,
			rejoin:     time.Second,
			publish:    20 * time.Millisecond,
			resolve:    time.Second,
			leave:      time.Second,
			conflict:   2 * time.Second,
		}
	}
	return timing{
		retryMin:   200 * time.Millisecond,
		retryMax:   10 * time.Second,
		retryAlone: 2 * time.Second,
		rejoin:     10 * time.Second,
		publish:    time.Second,
		resolve:    5 * time.Second,
		leave:      2 * time.Second,
		conflict:   time.Minute,
	}
}

var clusterNamePattern = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)

func (o Options) check() error {
	switch {
	case !validName(o.ID):
		return fmt.Errorf("invalid node id %q: use 1 to 64 letters, digits, dots, - or _", o.ID)
	case len(o.Cluster) > 64 || !clusterNamePattern.MatchString(o.Cluster):
		return fmt.Errorf("invalid cluster name %q: use 1 to 64 letters, digits, - or _", o.Cluster)
	case !o.Bind.IsValid():
		return errors.New("gossip needs an IP address to bind")
	case o.Bind.Addr().IsUnspecified() && !o.Advertise.IsValid():
		return fmt.Errorf("gossip on %v needs an address to advertise", o.Bind)
	case o.Advertise.IsValid() && o.Advertise.Addr().IsUnspecified():
		return fmt.Errorf("gossip cannot advertise the wildcard address %v", o.Advertise)
	case len(o.Keys) == 0 && !o.Bind.Addr().IsLoopback():
		return fmt.Errorf("gossip on %v needs a key, because it is not a loopback address", o.Bind)
	case len(o.Seeds) > maxSeeds:
		return fmt.Errorf("%d seeds exceed the limit of %d", len(o.Seeds), maxSeeds)
	}
	for _, k := range o.Keys {
		if err := memberlist.ValidateKey(k); err != nil {
			return fmt.Errorf("invalid gossip key of %d bytes: use 16, 24 or 32 bytes", len(k))
		}
	}
	for _, s := range o.Seeds {
		if _, _, err := splitSeed(s); err != nil {
			return fmt.Errorf("seed %q: %w", s, err)
		}
	}
	return nil
}

// SeedHosts returns the host of each valid seed.
func SeedHosts(seeds []string) (hosts []string) {
	for _, seed := range seeds {
		if host, _, err := splitSeed(seed); err == nil {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// splitSeed returns host and port of a seed.
func splitSeed(seed string) (string, uint16, error) {
	if _, err := netip.ParseAddr(seed); err == nil {
		return seed, DefaultPort, nil
	}
	host, port, err := net.SplitHostPort(seed)
	if err != nil {
		host = strings.Trim(seed, "[]")
		port = strconv.Itoa(DefaultPort)
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil || n == 0 {
		return "", 0, fmt.Errorf("invalid port %q", port)
	}
	if _, err := netip.ParseAddr(host); err == nil {
		return host, uint16(n), nil
	}
	if len(host) > 253 || !namePattern.MatchString(host) {
		return "", 0, fmt.Errorf("invalid host %q", host)
	}
	return host, uint16(n), nil
}

// config converts o to a memberlist configuration.
func (o Options) config(logger *log.Logger, ring *memberlist.Keyring) *memberlist.Config {
	c := memberlist.DefaultLANConfig()
	c.Name = o.ID
	c.Label = o.Cluster
	c.BindAddr = o.Bind.Addr().String()
	c.BindPort = int(o.Bind.Port())
	c.AdvertiseAddr = c.BindAddr
	c.AdvertisePort = c.BindPort
	if o.Advertise.IsValid() {
		c.AdvertiseAddr = o.Advertise.Addr().String()
		if p := int(o.Advertise.Port()); p != 0 {
			c.AdvertisePort = p
		}
	}
	c.Keyring = ring
	c.Logger = logger
	// Compression allocates a 64 KiB table for each datagram. Nodes read both forms, whatever their own setting.
	c.EnableCompression = false
	c.TCPTimeout = 3 * time.Second // also bounds how long Close can block
	// Once a node has been dead for this long, it may rejoin with the same ID from a new address.
	c.DeadNodeReclaimTime = 5 * time.Second
	if o.Fast {
		c.ProbeInterval = 200 * time.Millisecond
		c.ProbeTimeout = 100 * time.Millisecond
		c.SuspicionMult = 3
		c.SuspicionMaxTimeoutMult = 2
		c.GossipInterval = 50 * time.Millisecond
		c.PushPullInterval = 500 * time.Millisecond
		c.TCPTimeout = 500 * time.Millisecond
		c.DeadNodeReclaimTime = time.Second
		c.AwarenessMaxMultiplier = 2
	}
	return c
}

// newKeyring returns a keyring with copies of keys. An empty keyring disables encryption.
func newKeyring(keys [][]byte) (*memberlist.Keyring, error) {
	if len(keys) == 0 {
		return memberlist.NewKeyring(nil, nil)
	}
	own := make([][]byte, len(keys))
	for i, k := range keys {
		own[i] = slices.Clone(k)
	}
	return memberlist.NewKeyring(own[1:], own[0])
}
