package mqtt

import (
	"bufio"
	"bytes"
	"log/slog"
	"testing"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/plugins/bridge/internal/driver"
)

// FuzzPacketReader checks the client's decoder, whose panic would end the process, and that each PUBLISH has one reservation.
func FuzzPacketReader(f *testing.F) {
	f.Add([]byte("\x32\x12\x00\x01t\x00\x01\x0b\x26\x00\x01k\x00\x01v\x08\x00\x01rm"))
	for kind := range byte(16) {
		f.Add([]byte{kind << 4, 7, 0, 1, 4, 0x1f, 0, 1, 'x'})
	}
	pool, buffer := budget.NewPool(1<<30, slog.New(slog.DiscardHandler)), bufio.NewReaderSize(nil, maxHeadBytes)
	f.Fuzz(func(t *testing.T, input []byte) {
		c := &conn{o: driver.Options{Account: pool.Open(0, func() {})}, closed: t.Context()}
		defer c.o.Account.Close()
		buffer.Reset(bytes.NewReader(input))
		for l := (&limitedConn{owner: c, reader: buffer, maxPacket: 1 << 10}); ; {
			p, err := packets.ReadPacket(l)
			if err != nil {
				return
			}
			if publish, ok := p.Content.(*packets.Publish); ok {
				convert(paho.PublishFromPacketPublish(publish))
				l.release()
			}
			if l.left != 0 || len(l.reserved) != 0 {
				t.Fatalf("after a packet, %d bytes and %d reservations are left", l.left, len(l.reserved))
			}
		}
	})
}
