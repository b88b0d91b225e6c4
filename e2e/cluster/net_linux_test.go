package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// lan is a network of this machine, with a namespace for each node of a cluster. This
// process, with the clients, stands outside, and reaches all.
type lan struct {
	t     *testing.T
	names []string // of the namespaces
}

// lanPrefix is a network that is kept for tests of networks (RFC 2544).
const lanPrefix = "198.18.77."

// newLAN makes a network for n nodes.
func newLAN(t *testing.T, n int) *lan {
	t.Helper()
	if os.Getuid() != 0 {
		harness.Unavailable(t, "network namespaces need root")
	}
	if _, err := exec.LookPath("ip"); err != nil {
		harness.Unavailable(t, "network namespaces need ip of iproute2: %v", err)
	}
	l := &lan{t: t}
	l.sweep()
	base := fmt.Sprintf("lq%d", os.Getpid())
	bridge := base + "b"
	if out, err := exec.Command("ip", "link", "add", bridge, "type", "bridge").CombinedOutput(); err != nil {
		harness.Unavailable(t, "no bridge can be made here: %v: %s", err, out)
	}
	t.Cleanup(func() { l.ip("link del " + bridge) })
	l.ip("addr add " + lanPrefix + "254/24 dev " + bridge)
	l.ip("link set " + bridge + " up")
	for i := range n {
		ns := fmt.Sprint(base, "n", i)
		l.ip("netns add " + ns)
		t.Cleanup(func() { l.ip("netns del " + ns) })
		l.names = append(l.names, ns)
		l.ip(fmt.Sprintf("link add %sv%d type veth peer name eth0 netns %s", base, i, ns))
		l.ip(fmt.Sprintf("link set %sv%d master %s up", base, i, bridge))
		l.ip(fmt.Sprintf("-n %s addr add %s/24 dev eth0", ns, l.address(i)))
		l.ip("-n " + ns + " link set eth0 up")
		l.ip("-n " + ns + " link set lo up")
	}
	return l
}

// sweep removes what is left of tests that were killed: it has the same addresses.
func (l *lan) sweep() {
	names, err := filepath.Glob("/run/netns/lq*")
	if err != nil {
		l.t.Fatal(err)
	}
	links, err := filepath.Glob("/sys/class/net/lq*b")
	if err != nil {
		l.t.Fatal(err)
	}
	for _, path := range append(names, links...) {
		name, pid := filepath.Base(path), 0
		if n, _ := fmt.Sscanf(name, "lq%d", &pid); n == 0 || syscall.Kill(pid, 0) == nil {
			continue
		}
		if slices.Contains(links, path) {
			l.ip("link del " + name)
		} else {
			l.ip("netns del " + name)
		}
	}
}

func (l *lan) address(i int) string { return fmt.Sprint(lanPrefix, i+1) }

func (l *lan) ip(args string) {
	l.t.Helper()
	if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
		l.t.Errorf("ip %s: %v: %s", args, err, out)
	}
}

// nobody is a station that is not there.
const nobody = "02:00:00:00:00:01"

// cut loses all that node i sends to an address, without a word to either. The
// function that it returns undoes it.
func (l *lan) cut(i int, address string) (heal func()) {
	l.t.Helper()
	l.ip(fmt.Sprintf("-n %s neigh replace %s lladdr %s dev eth0 nud permanent", l.names[i], address, nobody))
	return func() { l.ip(fmt.Sprintf("-n %s neigh del %s dev eth0", l.names[i], address)) }
}

// TestClusterSurvivesPartitions cuts the primary off from the other nodes, both ways or
// one way, and then from the clients alone. LEASEMQ_SOAK has it do all of these; else it
// does the first.
func TestClusterSurvivesPartitions(t *testing.T) {
	t.Parallel()
	l := newLAN(t, 3)
	f := startFleetOn(t, l)
	load := startLoad(t, f.journal, f.a.sqs, f.b.sqs)
	for _, c := range []struct {
		name         string
		to, from     bool // what the primary sends to the others is lost, and what they send to it
		clients      bool // and what it sends to clients
		anotherLeads bool
	}{
		{name: "from the other nodes", to: true, from: true, anotherLeads: true},
		{name: "one way, so that it hears the others", to: true, anotherLeads: true},
		{name: "one way, so that it is heard", from: true, anotherLeads: true},
		{name: "from clients", clients: true},
	} {
		load.more(loadStep)
		primary, _ := f.awaitPrimary("")
		var heal []func()
		for i, m := range f.members() {
			if m == primary {
				continue
			}
			at := f.index(primary)
			if c.to {
				heal = append(heal, l.cut(at, l.address(i)))
			}
			if c.from {
				heal = append(heal, l.cut(i, l.address(at)))
			}
		}
		if c.clients {
			heal = append(heal, l.cut(f.index(primary), lanPrefix+"254"))
		}
		f.did("cut the primary, " + primary.name + ", off " + c.name)
		if c.anotherLeads {
			f.awaitPrimary(primary.name)
		}
		load.more(loadStep)
		time.Sleep(clusterLease)
		for _, h := range heal {
			h()
		}
		f.did("healed")
		f.awaitBoth()
		if os.Getenv("LEASEMQ_SOAK") == "" {
			break
		}
	}
	load.more(loadStep)
	load.finish()
	f.wantEqual(f.a)
}

// startFleetOn starts a cluster whose nodes are in namespaces of their own.
func startFleetOn(t *testing.T, l *lan) *fleet {
	t.Helper()
	secret := t.TempDir() + "/secret"
	if err := os.WriteFile(secret, []byte("what the nodes know each other by"), 0o600); err != nil {
		t.Fatal(err)
	}
	return startFleetAt(t, func(name string) place {
		i := strings.Index("abw", name)
		return place{host: l.address(i), prefix: []string{"ip", "netns", "exec", l.names[i]}}
	}, "--cluster-secret-file", secret, "--dev")
}
