package trigger

import (
	"sync/atomic"

	"github.com/leasemq/broker/core"
)

// batch holds the messages of one request.
type batch struct {
	messages []core.Delivery // nil once they have been encoded
	leases   []lease
	fifo     bool
	probe    bool // see health

	charged atomic.Int64 // bytes of memory
	sent    atomic.Bool  // the worker may have got the request
}

// lease identifies a message of a batch, so that it can be settled after its body has been freed.
type lease struct {
	id, group string
	receipt   core.Receipt
}

func newBatch(messages []core.Delivery, fifo bool) *batch {
	b := &batch{messages: messages, fifo: fifo}
	for i := range messages {
		m := &messages[i]
		b.leases = append(b.leases, lease{m.ID.String(), string(m.Group), m.Receipt})
	}
	return b
}

// settlements applies an outcome to the messages.
func (b *batch) settlements(o outcome) []core.Settlement {
	all := make([]core.Settlement, len(b.leases))
	blockedGroups := map[string]bool{}
	for i, l := range b.leases {
		switch {
		case o.result == unavailable, o.result == interrupted, blockedGroups[l.group]:
			all[i] = core.Settlement{Receipt: l.receipt, Action: core.SettleUnseen}
		case o.result == failure, o.failed[l.id]:
			all[i] = core.Settlement{
				Receipt: l.receipt, Action: core.SettleReject, Delay: core.AfterVisibility, Cause: o.cause(),
			}
			if b.fifo {
				blockedGroups[l.group] = true
			}
		default:
			all[i] = core.Settlement{Receipt: l.receipt, Action: core.SettleDelete}
			all[i].AllowDuplicate()
		}
	}
	return all
}
