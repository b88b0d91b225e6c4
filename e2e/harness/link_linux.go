package harness

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker/internal/testing/tier"
)

// Link describes the connection of one node to a LAN. It applies in both directions, and also to clients. The zero value
// is a link without faults.
type Link struct {
	Mbits int           // bandwidth in Mbit/s; 0 is unlimited
	RTT   time.Duration // added to each round trip, with 20% jitter and without reordering
	Loss  float64       // probability that a packet is dropped
}

func (k Link) needsTunnel() bool { return k.RTT > 0 || k.Loss > 0 }

// maxDelayedPackets bounds the packets in each direction of a tunnel.
const maxDelayedPackets = 8192

// nodeLink is the state of a node's link.
//
// Not every kernel has netem. While a link has delay or loss, its packets therefore bypass the veth pair through a
// tunnel: two TAP devices, between which this process copies packets.
type nodeLink struct {
	current atomic.Pointer[Link] // nil until the tunnel exists
	ends    [2]linkEnd           // in the host's namespace and in the node's
}

type linkEnd struct {
	tc        string // command that configures the devices
	veth, tap string
	fd        int // of the TAP device
}

// SetLink changes the link of node i. Packets in flight during the change can be dropped or reordered.
func (l *LAN) SetLink(i int, to Link) {
	l.t.Helper()
	k := &l.links[i]
	if k.current.Load() == nil {
		l.createTunnel(i)
	}
	from := k.current.Swap(&to)
	// Segmentation offload saves most of the tunnel's CPU time, but a loss would then hit up to 64 KiB at once.
	offload := unix.TUN_F_CSUM
	if to.Loss == 0 {
		offload |= unix.TUN_F_TSO4
	}
	for _, e := range k.ends {
		if err := unix.IoctlSetInt(e.fd, unix.TUNSETOFFLOAD, offload); err != nil {
			l.t.Fatal(err)
		}
		for _, device := range []string{e.veth, e.tap} {
			if to.Mbits > 0 {
				l.run(fmt.Sprintf("%s qdisc replace dev %s root tbf rate %dmbit burst 128k latency 50ms",
					e.tc, device, to.Mbits))
			} else if from.Mbits > 0 {
				l.run(fmt.Sprintf("%s qdisc del dev %s root", e.tc, device))
			}
		}
		switch {
		case to.needsTunnel() && !from.needsTunnel():
			l.redirect(e.tc, "egress", e.veth, e.tap)
		case from.needsTunnel() && !to.needsTunnel():
			l.run(fmt.Sprintf("%s qdisc del dev %s clsact", e.tc, e.veth))
		}
	}
}

// redirect moves all IP packets of one direction, "ingress" or "egress", to another device.
func (l *LAN) redirect(tc, direction, from, to string) {
	l.run(fmt.Sprintf("%s qdisc add dev %s clsact", tc, from))
	l.run(fmt.Sprintf("%s filter add dev %s %s protocol ip u32 match u32 0 0 action mirred %[3]s redirect dev %s",
		tc, from, direction, to))
}

func (l *LAN) createTunnel(i int) {
	k := &l.links[i]
	ns := l.Names[i]
	k.current.Store(new(Link))
	k.ends = [2]linkEnd{
		{tc: "tc", veth: fmt.Sprint(l.base, "v", i), tap: fmt.Sprint(l.base, "t", i)},
		{tc: "tc -n " + ns, veth: "eth0", tap: fmt.Sprint(l.base, "u", i)},
	}
	var running sync.WaitGroup
	l.t.Cleanup(running.Wait)
	host := l.openTAP(&k.ends[0])
	node := l.openTAP(&k.ends[1])
	l.IP(fmt.Sprintf("link set %s txqueuelen %d up", host.Name(), maxDelayedPackets))
	// The node discards packets that arrive on a device with another MAC address.
	l.IP(fmt.Sprintf("link set %s netns %s address %s txqueuelen %d up",
		node.Name(), ns, nodeMAC(i), maxDelayedPackets))
	for _, e := range k.ends {
		l.redirect(e.tc, "ingress", e.tap, e.veth)
	}
	running.Go(func() { k.forward(host, node) })
	running.Go(func() { k.forward(node, host) })
}

// openTAP creates the TAP device of e, which exists until the test ends.
func (l *LAN) openTAP(e *linkEnd) *os.File {
	request, err := unix.NewIfreq(e.tap)
	if err != nil {
		l.t.Fatal(err)
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if e.fd, err = unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0); err != nil {
		tier.Unavailable(l.t, "link faults need /dev/net/tun: %v", err)
	}
	err = unix.IoctlIfreq(e.fd, unix.TUNSETIFF, request)
	f := os.NewFile(uintptr(e.fd), e.tap) // The descriptor can be polled only once it has a device.
	l.t.Cleanup(func() { _ = f.Close() })
	if err != nil {
		l.t.Fatalf("create the TAP device %s: %v", e.tap, err)
	}
	return f
}

// forward copies packets in order, with the link's delay and loss, until from is closed.
func (k *nodeLink) forward(from, to *os.File) {
	type packet struct {
		data []byte
		due  time.Time
	}
	delayed := make(chan packet, maxDelayedPackets)
	var writer sync.WaitGroup
	defer writer.Wait()
	defer close(delayed)
	writer.Go(func() {
		for p := range delayed {
			time.Sleep(time.Until(p.due))
			_, _ = to.Write(p.data) // fails when the test ends
		}
	})
	for buf := make([]byte, 128<<10); ; {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		if link := k.current.Load(); rand.Float64() >= link.Loss {
			delay := float64(link.RTT/2) * (0.8 + 0.4*rand.Float64())
			delayed <- packet{bytes.Clone(buf[:n]), time.Now().Add(time.Duration(delay))}
		}
	}
}
