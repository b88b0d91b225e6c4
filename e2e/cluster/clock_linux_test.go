package cluster

import (
	"os"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Shards use the timestamps of definitions to decide whether shard 0 has lost its data or holds another cluster's, so one
// wrong clock must not affect them.
func TestDefinitionsAreDatedByTheClockOfMostNodes(t *testing.T) {
	tier.Slow(t)
	if !harness.CanShiftClock || os.Getuid() != 0 {
		tier.Unavailable(t, "shifting a broker's clock needs root on amd64")
	}
	t.Parallel()
	const offset = 24 * time.Hour
	primary := harness.StartShards(t, 1).Shards[0].Primary()
	primary.ShiftClock(offset)
	awaitOutput(t, primary, "clock", "status")
	runOn(t, primary, "policy", "set", "orders", "--match", "orders", "--retention", "14d")
	var policy adminapi.Policy
	must(t, primary.Get("/api/v1/policies/orders", &policy))
	if at := time.UnixMilli(int64(policy.Source.Version)); time.Since(at).Abs() > offset/2 {
		t.Errorf("the policy's version is dated %v", at)
	}
}
