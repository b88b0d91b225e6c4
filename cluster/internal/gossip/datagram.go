package gossip

import (
	"net/netip"

	"github.com/hashicorp/memberlist"
)

// datagramMark is the first byte of a datagram. It tells datagrams from calls, which are JSON.
const datagramMark = 0

// OnDatagram makes handle receive what other nodes send with SendDatagram. It must not block or keep the body.
func (g *Gossip) OnDatagram(handle func(body []byte)) { g.onDatagram.Store(&handle) }

// SendDatagram sends up to 1 KiB over UDP to the node at the given gossip address. The datagram may be lost, but it does
// not wait behind other messages in a TCP connection.
func (g *Gossip) SendDatagram(to netip.AddrPort, body []byte) {
	node := &memberlist.Node{Addr: to.Addr().AsSlice(), Port: to.Port()}
	_ = g.list.SendBestEffort(node, append([]byte{datagramMark}, body...))
}
