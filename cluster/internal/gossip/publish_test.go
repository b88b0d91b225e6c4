package gossip

import (
	"context"
	"encoding/binary"
	"net"
	"sync"
	"testing"

	"github.com/leasemq/broker/internal/testing/tier"
)

// A node that is wrongly suspected of having failed refutes that with a higher incarnation number. A concurrent change of
// its metadata must still be published.
func TestUpdatesSurviveRefutedSuspicions(t *testing.T) {
	tier.Integration(t)
	g := start(t, options("a"))
	conn, err := net.Dial("udp", address(g))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	var accuser sync.WaitGroup
	defer accuser.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	accuser.Go(func() {
		// A memberlist packet: the label, the type "suspect", and a MessagePack map that ends in a 32-bit number.
		label := g.o.config(nil, nil).Label
		prefix := string([]byte{244, byte(len(label))}) + label + "\x03\x82\xa4Node\xa4id-a\xabIncarnation\xce"
		for incarnation := uint32(0); ctx.Err() == nil; incarnation += 10 {
			_, _ = conn.Write(binary.BigEndian.AppendUint32([]byte(prefix), incarnation))
		}
	})
	for epoch := range uint32(1000) {
		if err := g.Update(func(n *Node) { n.PrimaryEpoch = epoch }); err != nil {
			t.Fatal(err)
		}
		await(t, g, "its own update", func(all []Member) bool { return all[0].Node.PrimaryEpoch == epoch })
	}
}
