package core_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// testShares runs a test on a node that has enough memory for 1,024 message groups and 1,024 leases. The user "ann" has
// created the queues "ann1" and "ann2". The user "bob" has created the queue "bob1".
func testShares(t *testing.T, cfg settings.QueueConfig, test func(*testing.T, *quotaNode)) {
	testQuotas(t, func(t *testing.T, n *quotaNode) {
		n.tune = func(o *core.Options) { o.GroupBytes, o.LeaseBytes = 512<<10, 160<<10 }
		n.crash()
		for _, name := range []string{"ann1", "ann2", "bob1"} {
			_, _, err := n.as(name[:3]).Declare(t.Context(), name, cfg)
			n.expect(err, nil)
		}
		test(t, n)
	})
}

func (n *quotaNode) sendGroups(queue string, from, to int) error {
	var msgs []core.Message
	for i := from; i < to; i++ {
		msgs = append(msgs, core.Message{Group: fmt.Sprint(i)})
	}
	_, err := n.as("operator").Publish(context.Background(), queue, msgs, nil)
	return err
}

func TestOnlyAHugeOperationIsRefusedForItsGroups(t *testing.T) {
	testShares(t, settings.DefaultQueueConfig(settings.KindStandard), func(t *testing.T, n *quotaNode) {
		n.expect(n.sendGroups("ann1", 0, 2000), nil)
		n.expect(n.sendGroups("ann2", 0, 2000), nil)
		n.expect(n.sendGroups("bob1", 0, 2000), nil)
		err := n.sendGroups("ann1", 2000, 12_000)
		n.expect(err, core.ErrQuota)
		if !strings.Contains(err.Error(), `user "ann"`) || !strings.Contains(err.Error(), "message groups") {
			t.Errorf("the error %q does not name the user and the resource", err)
		}
	})
}

func TestManySmallQueuesShareTheMemoryForGroups(t *testing.T) {
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	testShares(t, cfg, func(t *testing.T, n *quotaNode) {
		inMemory := 0
		for i := range 30 {
			name := fmt.Sprint("small", i)
			_, _, err := n.as("ann").Declare(t.Context(), name, cfg)
			n.expect(err, nil)
			n.expect(n.sendGroups(name, 0, 100), nil)
			synctest.Wait()
			inMemory += core.LanesInMemory(n.engine, name)
		}
		if inMemory > 512 {
			t.Errorf("%d groups are in memory, want at most half of the budget", inMemory)
		}
	})
}

func TestGroupsOfDroppedMessagesAreFreed(t *testing.T) {
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	cfg.MaxMessages, cfg.Overflow = 10, settings.OverflowDropOldest
	testShares(t, cfg, func(_ *testing.T, n *quotaNode) {
		for i := 0; i < 1500; i += 100 {
			n.expect(n.sendGroups("ann1", i, i+100), nil)
			time.Sleep(time.Second)
			synctest.Wait()
		}
	})
}

func TestOneUsersLeasesLeaveMemoryForOthers(t *testing.T) {
	testShares(t, settings.DefaultQueueConfig(settings.KindStandard), func(t *testing.T, n *quotaNode) {
		c := n.as("operator")
		expectLeases := func(queue string, want int) {
			t.Helper()
			_, err := c.Publish(t.Context(), queue, make([]core.Message, 1000), nil)
			var got []core.Delivery
			for i := 0; i < 100 && err == nil; i++ {
				got, err = c.Receive(t.Context(), queue, core.ReceiveOptions{Max: 10, Visibility: time.Second}, got)
			}
			n.expect(err, core.ErrOverLimit)
			if len(got) != want {
				t.Fatalf("received %d messages from %s, want %d", len(got), queue, want)
			}
		}
		expectLeases("ann1", 582)
		expectLeases("ann2", 198)
		expectLeases("bob1", 409)
		time.Sleep(2 * time.Second)
		expectLeases("ann1", 582)
		n.expect(c.Delete(t.Context(), "ann1"), nil)
		expectLeases("ann2", 409)
	})
}
