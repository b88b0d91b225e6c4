package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestDivergenceIsResolvedInFavorOfTheNewerBroker follows "Resolve a divergence" in the recovery guide. The witness's disk
// drops its last writes unnoticed, and b starts serving before a, which has the only other copy of those writes.
func TestDivergenceIsResolvedInFavorOfTheNewerBroker(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	tc := launchCluster(t, func(string) placement { return placement{} })
	l := newLedger(t, harness.NewRand(t), tc.a.sqs, tc.b.sqs)
	tc.awaitNodes()
	tc.makePrimary(tc.a)
	l.write(20)
	tc.b.kill()
	l.useBroker(tc.a)
	l.write(20)

	files, err := filepath.Glob(filepath.Join(tc.w.dataDir(), "log", "*"))
	must(t, err)
	earlier := map[string][]byte{}
	tc.w.freeze()
	for _, path := range files {
		earlier[path], err = os.ReadFile(path)
		must(t, err)
	}
	tc.w.thaw()
	l.write(2000)
	tc.w.kill()
	tc.a.stop() // after a crash, its last writes would be only in its log, which it is going to quarantine
	for path, data := range earlier {
		must(t, os.WriteFile(path, data, 0o600)) // in place, so that it does not look like a copy
	}

	tc.b.start()
	tc.w.start()
	tc.awaitPrimary("a")
	tc.a.start()
	retry(t, "wait for a to report the divergence", func() error {
		if text := tc.a.adminText("/readyz"); !strings.Contains(text, "have diverged") {
			return errors.New(text)
		}
		return nil
	})
	retry(t, "wait for the log of a to be rebuilt", func() error {
		s, err := tc.b.status()
		if err == nil && !slices.Contains(s.Log.Replicas, status.LogReplica{Name: "a", State: status.ReplicaCurrent}) {
			return fmt.Errorf("the replicas are %v", s.Log.Replicas)
		}
		return err
	})
	tc.b.stop()
	retry(t, "reseed", func() error {
		_, err := runBroker(t, "cluster", "reseed", "a", "--without", "b", "--yes", "--admin", tc.a.admin)
		return err
	})
	tc.b.start()
	retry(t, "wait for a healthy cluster", tc.health)

	// The logs of a and b must suffice.
	tc.w.kill()
	l.requireNoLoss()
}
