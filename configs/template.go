package configs

import (
	"maps"
	"slices"
)

// Instantiate returns the settings for the named queue, using q as the auto_create_queue template. It drops
// settings that would be invalid for that queue: FIFO settings on a standard queue, a dead-letter queue of
// the wrong kind (FIFO or standard), and routes from the queue to itself.
func (q Queue) Instantiate(name string) Queue {
	q.Name = name
	if !q.IsFIFO() {
		q.ContentDedup, q.DedupScope = nil, ""
		q.SQSAttributes = maps.Clone(q.SQSAttributes)
		delete(q.SQSAttributes, "FifoThroughputLimit")
	}
	if dlq := (Queue{Name: q.DeadLetter.Queue}); dlq.IsFIFO() != q.IsFIFO() || dlq.Name == name {
		q.DeadLetter = DeadLetter{}
	}
	q.CopyTo = slices.DeleteFunc(slices.Clone(q.CopyTo), func(to string) bool { return to == name })
	if q.MoveTo == name {
		q.MoveTo = ""
	}
	return q
}
