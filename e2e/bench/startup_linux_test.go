package main

import (
	"testing"

	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestStartupMeasuresTheBrokerBehindTheEntryScript(t *testing.T) {
	tier.Slow(t)
	b, dir := startupBenchmark{broker: testBroker, entrypoint: "../../deploy/dev/docker-entrypoint.sh"}, t.TempDir()
	if err := b.linkBroker(dir); err != nil {
		t.Fatal(err)
	}
	var samples startupSamples
	for run := range 2 { // The second start fails if the first broker is still running.
		if err := samples.measure(t.Context(), func() (*servers.Server, error) { return b.startEntrypoint(dir) }, 0); err != nil {
			t.Fatal(err)
		}
		if got := samples.residentMiB[run]; got < 15 {
			t.Errorf("measured %.1f MiB, which is too little to include the broker", got)
		}
	}
}
