package push

import (
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// reportingSocket is a relayed socket whose client has the given room.
type reportingSocket struct {
	net.Conn
	room atomic.Int64
}

func (s *reportingSocket) ClientRoom() (int64, bool) { return s.room.Load(), true }

func TestOnlyASlowClientsWindowIsRefilledAfterAGrace(t *testing.T) {
	for closedFor, want := range map[time.Duration]time.Duration{time.Millisecond: 0, time.Second: reopenGrace} {
		synctest.Test(t, func(t *testing.T) {
			socket := new(reportingSocket)
			c := &Conn{Socket: socket}
			c.out.pacer = new(pacer)
			delivers := func() bool {
				synctest.Wait()
				c.Lock()
				defer c.Unlock()
				return c.out.free() > 0
			}
			for range 2 {
				socket.room.Store(0)
				c.checkWindow()
				time.Sleep(closedFor)
				synctest.Wait()
				socket.room.Store(HighWater)
				c.checkWindow()
				opened := time.Now()
				for !delivers() && time.Since(opened) < time.Minute {
					time.Sleep(time.Millisecond)
				}
				if got := time.Since(opened); got != want {
					t.Errorf("a window that was closed for %v is refilled after %v, want %v", closedFor, got, want)
				}
			}
		})
	}
}
