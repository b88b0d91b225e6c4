package mqtt

import (
	"bufio"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/plugins"
)

// The receive budget is the node-wide memory limit for incoming data. When it is used up, large packets are blocked but
// small packets still get through. Closing a connection returns its memory to the budget.
func TestReceiveBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const capacity = 1 << 20
		budget := plugins.NewReceiveBudget(capacity)
		taken := plugins.Reservation{Budget: budget}
		w := &testNode{t: t, plugin: newTestPlugin(), fs: vfs.NewCrashableMem()}
		w.plugin.host.Budget = budget
		w.start()
		defer w.stop()
		// publish sends a PUBLISH on a new connection. It returns the first byte of the response, which gives the
		// packet type.
		publish := func(size int) byte {
			conn := w.ln.Dial(t)
			defer func() { _ = conn.Close() }()
			payload := make([]byte, size)
			left := 3 + 2 + 1 + size
			go func() {
				_, _ = conn.Write([]byte("\x10\x0e\x00\x04MQTT\x05\x02\x00\x00\x00\x00\x01c"))
				_, _ = conn.Write([]byte{0x32, byte(left) | 0x80, byte(left>>7) | 0x80, byte(left >> 14), 0, 1, 't', 0, 1, 0})
				_, _ = conn.Write(payload)
			}()
			r := bufio.NewReader(conn)
			for {
				kind, err := r.ReadByte()
				if err != nil {
					t.Fatal(err)
				}
				n, err := r.ReadByte()
				if err != nil {
					t.Fatal(err)
				}
				rest := make([]byte, n)
				if _, err := io.ReadFull(r, rest); err != nil {
					t.Fatal(err)
				}
				if kind == 0xe0 && rest[0] != 0x89 {
					t.Errorf("DISCONNECT reason = %#x, want server busy", rest[0])
				}
				if kind != 0x20 {
					return kind
				}
			}
		}
		if err := taken.Resize(t.Context(), capacity); err != nil {
			t.Fatal(err)
		}
		if got := publish(300 << 10); got != 0xe0 {
			t.Errorf("with the memory budget exhausted, the response to a large PUBLISH starts with byte %#x, want DISCONNECT", got)
		}
		if got := publish(20 << 10); got != 0x40 {
			t.Errorf("with the memory budget exhausted, the response to a small PUBLISH starts with byte %#x, want PUBACK", got)
		}
		if err := taken.Resize(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		if got := publish(300 << 10); got != 0x40 {
			t.Errorf("with the memory budget available, the response to a large PUBLISH starts with byte %#x, want PUBACK", got)
		}
		synctest.Wait()
		if began := time.Now(); taken.Resize(t.Context(), capacity) != nil || time.Since(began) > 0 {
			t.Error("the memory budget is still partly in use after all connections closed, want all of it free")
		}
	})
}
