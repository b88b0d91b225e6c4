package core_test

import (
	"time"

	"github.com/leasemq/broker/core"
)

const (
	rateCredit = 100 * time.Millisecond // how long unused allowance is kept
	rateAhead  = time.Second            // how far batches may run ahead of the rate
	rateTick   = 11 * time.Millisecond  // how late a waiting receive may get its turn
)

// configured records new settings.
func (q *mQueue) configured(info core.Queue) {
	if info.Config.DeliveryRate != q.cfg().DeliveryRate {
		q.deliveries = nil
	}
	q.info = info
}

// countDelivery records a delivery, and checks that no window that ends with it exceeds the queue's rate.
func (r *modelRun) countDelivery(q *mQueue, now int64) {
	for i, at := range q.deliveries {
		later := len(q.deliveries) - i
		window := time.Duration(now-at) * time.Millisecond
		if window >= time.Second {
			window += rateAhead
		} else {
			window = time.Second
		}
		if time.Duration(later)*q.cfg().DeliveryInterval() > window+rateCredit {
			r.failf("%s delivered %d messages within %v, which exceeds %s", q.name, later+1, window, q.cfg().DeliveryRate)
		}
	}
	q.deliveries = append(q.deliveries, now)
	q.lastDelivery = now
}

// mayBeOverRate reports whether the queue's rate may hold back the next delivery.
func (q *mQueue) mayBeOverRate(now int64) bool {
	interval := q.cfg().DeliveryInterval()
	return interval > 0 && now < q.lastDelivery+(rateAhead+rateCredit+interval+rateTick).Milliseconds()
}
