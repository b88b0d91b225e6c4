package configs

import (
	"maps"
	"slices"
)

// Instantiate returns the settings for an automatically created queue with the given name. The receiver q is the
// auto_create_queue template.
//
// Settings that would be invalid for the new queue are dropped:
//   - FIFO settings, if it is a standard queue
//   - a forwarding rule or dead-letter queue that points to the new queue itself
func (q Queue) Instantiate(name string) Queue {
	q.Name = name
	if !q.IsFIFO() {
		q.ContentDedup, q.DedupScope = nil, ""
		q.SQSAttributes = maps.Clone(q.SQSAttributes)
		delete(q.SQSAttributes, "FifoThroughputLimit")
	}
	if q.DeadLetter.names(name) {
		q.DeadLetter = DeadLetter{}
	}
	q.CopyTo = slices.DeleteFunc(slices.Clone(q.CopyTo), func(to string) bool { return to == name })
	if q.MoveTo == name {
		q.MoveTo = ""
	}
	return q
}
