package harness

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/broker/internal/testing/tier"
)

// LAN is a bridged virtual network with one namespace per node. The test process and its clients stay in the
// host namespace and can reach every node.
type LAN struct {
	t      testing.TB
	prefix string
	Names  []string // network namespace names

	base  string     // start of the names of the interfaces
	links []nodeLink // by node
}

// NewFreeLAN is like [NewLAN], but chooses a prefix that no other test process is using.
func NewFreeLAN(t testing.TB, n int) *LAN {
	t.Helper()
	for third := 128; third < 256; third++ {
		prefix := fmt.Sprintf("198.18.%d.", third)
		// An abstract socket is a lock that ends with its process.
		if lock, err := net.Listen("unix", "@leasemq-lan-"+prefix); err == nil {
			t.Cleanup(func() { _ = lock.Close() })
			return NewLAN(t, prefix, n)
		}
	}
	t.Fatal("all network prefixes are in use")
	return nil
}

// NewLAN creates a network for n nodes. Every IP address starts with prefix, such as "198.18.77.". Networks that exist
// at the same time need prefixes that differ in the third number.
func NewLAN(t testing.TB, prefix string, n int) *LAN {
	t.Helper()
	tier.External(t)
	if os.Getuid() != 0 {
		tier.Unavailable(t, "network namespaces need root")
	}
	if _, err := exec.LookPath("ip"); err != nil {
		tier.Unavailable(t, "network namespaces need the ip command from iproute2: %v", err)
	}
	lockHostNetwork(t, syscall.LOCK_SH) // see HoldHostNetwork
	l := &LAN{t: t, prefix: prefix}
	l.removeStale()
	// Interface names are limited to 15 characters. The prefix's third number distinguishes this process's networks.
	base := fmt.Sprintf("lq%dx%x", os.Getpid(), net.ParseIP(prefix + "0").To4()[2])
	l.base = base
	l.links = make([]nodeLink, n)
	bridge := base + "b"
	if out, err := exec.Command("ip", "link", "add", bridge, "type", "bridge").CombinedOutput(); err != nil {
		tier.Unavailable(t, "cannot create a network bridge: %v: %s", err, out)
	}
	t.Cleanup(func() { l.IP("link del " + bridge) })
	l.IP("addr add " + l.prefix + "254/24 dev " + bridge)
	l.IP("addr add " + l.ServerAddress() + "/24 dev " + bridge)
	l.IP("link set " + bridge + " up")
	for i := range n {
		ns := fmt.Sprint(base, "n", i)
		l.IP("netns add " + ns)
		t.Cleanup(func() { l.IP("netns del " + ns) })
		l.Names = append(l.Names, ns)
		l.IP(fmt.Sprintf("link add %sv%d type veth peer name eth0 address %s netns %s", base, i, nodeMAC(i), ns))
		// The kernel removes a deleted namespace's interfaces later, but the next network may need their names at once.
		t.Cleanup(func() { l.IP(fmt.Sprintf("link del %sv%d", base, i)) })
		l.IP(fmt.Sprintf("link set %sv%d master %s up", base, i, bridge))
		l.IP(fmt.Sprintf("-n %s addr add %s/24 dev eth0", ns, l.Address(i)))
		l.IP("-n " + ns + " link set eth0 up")
		l.IP("-n " + ns + " link set lo up")
	}
	return l
}

// removeStale removes network namespaces and bridges left behind by interrupted test runs. Their IP addresses would
// conflict with those of the new network.
func (l *LAN) removeStale() {
	names, err := filepath.Glob("/run/netns/lq*")
	if err != nil {
		l.t.Fatal(err)
	}
	links, err := filepath.Glob("/sys/class/net/lq*b")
	if err != nil {
		l.t.Fatal(err)
	}
	for _, path := range append(names, links...) {
		name := filepath.Base(path)
		pid := 0
		if n, _ := fmt.Sscanf(name, "lq%d", &pid); n == 0 || syscall.Kill(pid, 0) == nil {
			continue
		}
		kind := "netns"
		if slices.Contains(links, path) {
			kind = "link"
		}
		_ = exec.Command("ip", kind, "del", name).Run() // fails if another process has just removed it
	}
}

// Address returns the IP address of node i.
func (l *LAN) Address(i int) string { return fmt.Sprint(l.prefix, i+1) }

// ServerAddress returns a second IP address of the host namespace. A node can be cut off from a server that listens on
// it, such as a database, and still reach its clients.
func (l *LAN) ServerAddress() string { return l.prefix + "253" }

// IP runs the ip command with the given space-separated arguments.
func (l *LAN) IP(args string) {
	l.t.Helper()
	l.run("ip " + args)
}

func (l *LAN) run(command string) {
	l.t.Helper()
	args := strings.Fields(command)
	if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
		l.t.Errorf("%s: %v: %s", command, err, out)
	}
}

// nodeMAC returns the MAC address of node i.
func nodeMAC(i int) string { return fmt.Sprintf("02:00:00:00:01:%02x", i) }

// blackholeMAC is a MAC address that no interface uses.
const blackholeMAC = "02:00:00:00:00:01"

// Cut silently drops all packets from node i to the given address until the returned function is called. It does so
// with an ARP entry that maps the address to an unused MAC address.
func (l *LAN) Cut(i int, address string) (heal func()) {
	l.t.Helper()
	l.IP(fmt.Sprintf("-n %s neigh replace %s lladdr %s dev eth0 nud permanent", l.Names[i], address, blackholeMAC))
	return func() { l.IP(fmt.Sprintf("-n %s neigh del %s dev eth0", l.Names[i], address)) }
}
