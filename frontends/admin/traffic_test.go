package admin

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/traffic"
)

type countedConn struct {
	Conn
	since  time.Time
	counts traffic.Counters
}

func (c *countedConn) ID() uint64                 { return 1 }
func (c *countedConn) Since() int64               { return c.since.UnixMilli() }
func (c *countedConn) Traffic() *traffic.Counters { return &c.counts }

func TestConnectionRatesFollowRecentTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := &countedConn{since: time.Now()}, new(trafficMeter)
		for _, sent := range []int{100, 500, 0} {
			c.counts.Add(traffic.Received, sent)
			time.Sleep(sampleInterval)
			m.sample([]Conn{c})
			if got, want := m.describe(c).ReceivedRate, float64(sent)/sampleInterval.Seconds(); got != want {
				t.Errorf("rate after %d messages = %v, want %v", sent, got, want)
			}
		}
	})
}
