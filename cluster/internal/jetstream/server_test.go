package jetstream

import (
	"sync"
	"testing"
	"time"
)

// SetRoutes must not make NATS reload all of its options. A full reload rebuilds the NATS accounts, which races with
// JetStream API requests in progress. The test relies on the race detector to find that race.
func TestSetRoutesDuringAPIRequests(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	s := startServers(t, nil)
	s.open(0)
	nc, _ := s.connect(0)
	var requests sync.WaitGroup
	defer requests.Wait()
	requests.Go(func() {
		for range 2000 {
			if err := nc.PublishRequest("$JS.API.INFO", "unused", nil); err != nil {
				t.Error(err)
			}
		}
		if err := nc.FlushTimeout(time.Minute); err != nil {
			t.Error(err)
		}
	})
	for range 500 {
		if err := s.running[0].SetRoutes(s.options[0].Routes); err != nil {
			t.Fatal(err)
		}
	}
}
