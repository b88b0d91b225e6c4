package push

import (
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// lazyAckDelay is how long a client may hold messages without a word before it counts as one that acknowledges lazily. It
// exceeds the second that ActiveMQ's client waits before it retries a message.
const lazyAckDelay = 1500 * time.Millisecond

// groupFlow decides how much of a FIFO group a consumer gets. The connection's lock guards it.
type groupFlow struct {
	delivery core.GroupDelivery
	// tentative means that the protocol does not say whether the client acknowledges lazily; see TrySinglyLocked.
	tentative bool
	timer     *Timer // runs while such a client holds messages
}

// DeliverGroupsLocked sets how much of a FIFO group the consumer gets. The default is core.GroupsInBatches.
func (k *Consumer) DeliverGroupsLocked(delivery core.GroupDelivery) {
	k.groups.timer.Stop()
	k.groups = groupFlow{delivery: delivery}
	if k.started {
		k.PollLocked()
	}
}

// TrySinglyLocked is for a client that cannot say whether it waits for more messages before it acknowledges any. It gets
// one message of a FIFO group at a time, and core.GroupsPrefetched once it has been silent for lazyAckDelay. Call
// RespondedLocked for each of its acknowledgements and rejections.
func (k *Consumer) TrySinglyLocked() {
	k.groups.timer.Stop()
	k.groups = groupFlow{delivery: core.GroupsSingly, tentative: true}
}

// RespondedLocked restarts the wait of TrySinglyLocked, or ends it if the client holds no more messages.
func (k *Consumer) RespondedLocked(holdsMessages bool) {
	g := &k.groups
	if !g.tentative {
		return
	}
	g.timer.Stop()
	g.timer = nil
	if holdsMessages {
		g.timer = AfterFunc(lazyAckDelay, func() {
			k.conn.Lock()
			defer k.conn.Unlock()
			k.WantsMoreLocked()
		})
	}
}

// WantsMoreLocked ends the wait of TrySinglyLocked, because the client has asked for more while it holds messages.
func (k *Consumer) WantsMoreLocked() {
	if k.groups.tentative && !k.stopped {
		k.DeliverGroupsLocked(core.GroupsPrefetched)
	}
}

// ContinueGroupLocked lets a consumer that gets FIFO groups singly have one more message, because a transaction has
// acknowledged all the earlier ones.
func (k *Consumer) ContinueGroupLocked() {
	if k.groups.delivery == core.GroupsSingly && k.FIFOConfig() != nil {
		k.groups.delivery = core.GroupsSinglyThenNext
		k.PollLocked()
	}
}

// groupsDeliveredLocked is called when the Sink has accepted messages.
func (k *Consumer) groupsDeliveredLocked() {
	if k.groups.delivery == core.GroupsSinglyThenNext {
		k.groups.delivery = core.GroupsSingly
	}
	if k.groups.timer == nil {
		k.RespondedLocked(true /* holdsMessages */)
	}
}

// FIFOConfig calls [core.Attachment.FIFOConfig] for the consumer's queue.
func (k *Consumer) FIFOConfig() *settings.QueueConfig { return k.attachment.FIFOConfig() }
