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

// TestLargePacketsWaitForRoom: beside too many others one is refused, small ones are not, and
// a connection that ends leaves its room to others.
func TestLargePacketsWaitForRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const room = 1 << 20
		arrivals := plugins.NewReceiveBudget(room)
		taken := plugins.Reservation{Budget: arrivals}
		w := &world{t: t, fs: vfs.NewCrashableMem(), options: Options{Arrivals: arrivals}}
		w.open()
		defer w.shut()
		// publish returns the type of the packet that answers, without flags.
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
					t.Errorf("the reason of the DISCONNECT is %#x, want server busy", rest[0])
				}
				if kind != 0x20 {
					return kind
				}
			}
		}
		if err := taken.Resize(t.Context(), room); err != nil {
			t.Fatal(err)
		}
		if got := publish(300 << 10); got != 0xe0 {
			t.Errorf("without room a large PUBLISH is answered with %#x, want DISCONNECT", got)
		}
		if got := publish(20 << 10); got != 0x40 {
			t.Errorf("without room a small PUBLISH is answered with %#x, want PUBACK", got)
		}
		if err := taken.Resize(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		if got := publish(300 << 10); got != 0x40 {
			t.Errorf("with room a large PUBLISH is answered with %#x, want PUBACK", got)
		}
		synctest.Wait()
		if began := time.Now(); taken.Resize(t.Context(), room) != nil || time.Since(began) > 0 {
			t.Error("connections that have ended keep room")
		}
	})
}
