package push

import (
	"slices"
	"unsafe"

	"github.com/leasemq/broker/core"
)

// Volume is a number of messages and an estimate of their memory.
type Volume struct{ Messages, Bytes int64 }

func (v *Volume) add(d *core.Delivery) {
	v.Messages++
	v.Bytes += int64(deliveryBytes(d))
}

func deliveryBytes(d *core.Delivery) int {
	return int(unsafe.Sizeof(*d)) + len(d.Topic) + d.SizeBytes()
}

// asideList holds the messages that a Sink has set aside, in the order of their queue. They are charged to the
// connection's account. The connection's lock guards the list.
type asideList struct {
	waiting     []core.Delivery
	all, leased Volume          // of waiting
	recall      bool            // RecallLocked was called, and the consumer has yet to move waiting to recalled
	recalled    []core.Delivery // to be offered after Consumer.held, and before the queue's messages
}

// SetAsideLocked keeps a message until RecallLocked is called, so that later messages can be sent first. The Sink calls
// it in DeliverLocked, for a message that it counts as accepted. The Sink must limit how much it sets aside.
func (k *Consumer) SetAsideLocked(d *core.Delivery) {
	if k.aside == nil {
		k.aside = new(asideList)
	}
	a := k.aside
	a.waiting = append(a.waiting, *d)
	a.all.add(d)
	if !d.Deleted() {
		a.leased.add(d)
	}
	k.conn.Account.Add(deliveryBytes(d))
}

// AsideLocked returns the volume of the messages that are set aside, and of those among them that are still in their queue.
func (k *Consumer) AsideLocked() (all, leased Volume) {
	if k.aside == nil {
		return all, leased
	}
	return k.aside.all, k.aside.leased
}

// RecallLocked has the messages that were set aside offered to the Sink again, before any other message. It reports
// whether there are any.
func (k *Consumer) RecallLocked() bool {
	a := k.aside
	if a == nil || len(a.waiting) == 0 {
		return false
	}
	a.recall = true
	a.all = Volume{}
	a.leased = Volume{}
	k.PollLocked()
	return true
}

func (k *Consumer) recallingLocked() bool { return k.aside != nil && k.aside.recall }

// takeRecalledLocked moves the next batch of recalled messages to k.held, unless that has earlier messages.
func (k *Consumer) takeRecalledLocked() {
	a := k.aside
	if a.recall {
		// The held messages are newer, so they go behind the recalled ones. Messages are charged only while in this
		// list.
		k.conn.Account.Add(totalBytes(k.held))
		a.recalled = slices.Concat(a.waiting, k.held, a.recalled)
		a.recall = false
		a.waiting = nil
		k.held = nil
	}
	if len(k.held) == 0 {
		var batch Volume
		for batch.Messages < int64(min(len(a.recalled), MaxBatch)) && batch.Bytes < HighWater {
			batch.add(&a.recalled[batch.Messages])
		}
		k.held = slices.Clone(a.recalled[:batch.Messages])
		clear(a.recalled[:batch.Messages])
		a.recalled = a.recalled[batch.Messages:]
		k.conn.Account.Add(-int(batch.Bytes))
	}
	if len(a.waiting)+len(a.recalled) == 0 {
		k.aside = nil
	}
}

// dropAsideLocked empties the list of messages that were set aside, and returns them.
func (k *Consumer) dropAsideLocked() []core.Delivery {
	if k.aside == nil {
		return nil
	}
	all := slices.Concat(k.aside.waiting, k.aside.recalled)
	k.conn.Account.Add(-totalBytes(all))
	k.aside = nil
	return all
}

func totalBytes(batch []core.Delivery) (n int) {
	for i := range batch {
		n += deliveryBytes(&batch[i])
	}
	return n
}
