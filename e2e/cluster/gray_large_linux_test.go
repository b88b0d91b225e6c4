package cluster

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// startGrayForLargest starts a cluster with the highest max_message_size, and returns a body of that size.
func startGrayForLargest(t *testing.T, d deployment) (*grayCluster, string) {
	var body strings.Builder
	body.Grow(100 << 20)
	for body.Len() < 100<<20 {
		body.Write(floodBody())
	}
	return startGray(t, d, "--max-message-size", "100MiB", "--memory-limit", "6400MiB"), body.String()
}

// dialPatiently returns a STOMP client that has no timeout for a single response.
func dialPatiently(t *testing.T, m *harness.Member) *harness.STOMPClient {
	c := harness.DialSTOMP(t, m.STOMP)
	if err := c.Conn.SetDeadline(time.Now().Add(3 * clusterTimeout)); err != nil {
		t.Fatal(err)
	}
	c.Conn = connWithoutTimeout{c.Conn}
	return c
}

func TestGrayLargestMessagesKeepThePrimary(t *testing.T) {
	tier.Slow(t)
	onEachLog(t, func(t *testing.T, d deployment) {
		g, body := startGrayForLargest(t, d)
		g.setLogPaths(harness.Link{Mbits: 200})
		delayDisks(20*time.Millisecond, g.Shard.Members...)
		p := g.startProbe()
		var senders sync.WaitGroup
		for range 3 {
			c := dialPatiently(t, g.Primary())
			senders.Go(func() {
				if err := c.Do("SEND", body, "destination", floodQueue); err != nil {
					t.Error(err)
				}
			})
		}
		senders.Wait()
		p.requireUninterrupted("during the sends")
	})
}

// The message occupies the shard link for longer than router.DefaultPatience.
func TestGrayCallsWaitBehindTheLargestMessage(t *testing.T) {
	tier.Slow(t)
	g, body := startGrayForLargest(t, onShards)
	entry := g.Primary()
	for _, queue := range []string{"large", "small"} {
		harness.CLI(t, entry.Node, "queue", "create", queue, "--shards", "1")
	}
	g.lan.SetLink(entry.Index(), harness.Link{Mbits: 80})
	large, small := dialPatiently(t, entry), dialPatiently(t, entry)
	done := make(chan error, 1)
	go func() {
		err := large.Do("SEND", body, "destination", "/queue/large")
		if err == nil {
			err = large.Do("SUBSCRIBE", "", "id", "0", "destination", "/queue/large")
		}
		if err == nil && len(large.Buffered) == 0 {
			_, err = large.Read()
		}
		done <- err
	}()
	for ; len(done) == 0; time.Sleep(probePause) {
		small.Must(t, "SEND", "x", "destination", "/queue/small")
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}
