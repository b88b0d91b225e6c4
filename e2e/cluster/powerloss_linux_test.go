package cluster

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/slowdisk"
)

// TestPowerLossOfAllNodesKeepsAcknowledgedWrites repeatedly discards the page caches of all three nodes at once, under load.
// LEASEMQ_KILLS sets the number of cuts.
//
// An acknowledged write must be on two disks. To expose one that is not, two disks are slow before each cut, and those two
// nodes get the first chance to form a quorum afterward. The test is not parallel; see harness.NewLoopDisk.
func TestPowerLossOfAllNodesKeepsAcknowledgedWrites(t *testing.T) {
	requireSoak(t)
	r := harness.NewRand(t)
	names := []string{"a", "b", "w"}
	disks := []*harness.LoopDisk{harness.NewLoopDisk(t), harness.NewLoopDisk(t), harness.NewLoopDisk(t)}
	tc := startClusterAt(t, func(name string) placement {
		return placement{dir: disks[slices.Index(names, name)].Dir, disk: new(slowdisk.Disk)}
	})
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	for range faultCount(t, defaultFaults) {
		l.awaitProgress(loadStep / 4)
		nodes := tc.members()
		r.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
		fast, slow := nodes[0], nodes[1:]
		for _, m := range slow {
			m.disk.SetDelay(time.Duration(r.Int64N(int64(200 * time.Millisecond))))
		}
		time.Sleep(time.Duration(r.Int64N(int64(time.Second))))
		harness.CutPower([]*harness.Node{tc.a.process, tc.b.process, tc.w.process}, disks...)
		tc.logEvent(fmt.Sprintf("cut the power; %s had the fast disk", fast.name))

		for _, m := range slow {
			m.disk.SetDelay(0)
			m.launch()
		}
		// Any two nodes recover, even if their last writes were torn.
		must(t, harness.Eventually(clusterTimeout, func() (bool, error) {
			time.Sleep(pollInterval)
			return slices.ContainsFunc(slow, func(m *member) bool {
				s, err := tc.status(m)
				return err == nil && s.Role == "primary"
			}), nil
		}))
		fast.start()
		tc.awaitPrimary("")
		tc.awaitStandby()
	}
	l.awaitProgress(loadStep)
	l.finish()
	tc.verifyReplicas(tc.a)
	tc.requireNoDamage()
}
