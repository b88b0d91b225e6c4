package natsserver

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster/internal/jetstream"
	"github.com/leasemq/broker/internal/testing/clustertest"
	"github.com/leasemq/broker/internal/testing/tier"
)

// SetRoutes must not make NATS reload all of its options. A full reload rebuilds the NATS accounts, which races with
// JetStream API requests in progress. The test relies on the race detector to find that race.
func TestSetRoutesDuringAPIRequests(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	s := startServers(t, nil)
	s.open(0)
	// One write holds about a thousand requests, and lasts until the server has read them all.
	nc, err := jetstream.Connect("", s.running[0].Client(), nats.FlusherTimeout(time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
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
		s.running[0].SetRoutes(s.options[0].Routes)
	}
}

func TestClientListenerRequiresThePassword(t *testing.T) {
	s := startServers(t, nil)
	nc, err := nats.Connect(s.running[0].nats().ClientURL())
	nc.Close()
	if !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("connecting without a password returned %v, want an authorization error", err)
	}
}

func TestOptionsAreChecked(t *testing.T) {
	for _, o := range []Options{
		{}, {Name: "a", Cluster: "c", Dir: t.TempDir(), Listen: "127.0.0.1:0"}, {Name: "a", Cluster: "c", Dir: t.TempDir(), Secret: "s", Listen: "no address"},
	} {
		if s, err := Start(o); err == nil {
			s.Close()
			t.Errorf("Start accepted invalid options %+v", o)
		}
	}
}

// Server 2 moves to another address and knows no other server, so only SetRoutes can reconnect it.
func TestSetRoutesConnectsToAMovedServer(t *testing.T) {
	t.Parallel()
	s := startServers(t, nil)
	s.stop(2)
	moved := clustertest.FreeAddresses(t, 1)
	s.options[2].Listen, s.options[2].Routes = moved[0], moved
	s.start(2)
	s.running[0].SetRoutes([]string{s.options[0].Listen, s.options[1].Listen, moved[0]})
	s.await("a connection to the moved server", func() bool { return s.running[2].Reaches("s0") })
}
