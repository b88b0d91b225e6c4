package jetstream

import (
	"sync"
	"testing"
	"time"
)

// When NATS reloads all of its options, it rebuilds its accounts. That is a data race with JetStream API requests in
// progress, so SetRoutes must avoid a full reload. The test relies on the race detector to notice one.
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
