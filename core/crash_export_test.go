package core

import (
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// This file exports stored-value decoders to the crash model in package core_test.

// DecodeStoredDedup reads a deduplication entry.
func DecodeStoredDedup(b []byte) (MessageID, error) {
	d, err := record.DecodeDedup(b)
	return d.ID, err
}

// DecodeStoredQueue reads a queue record.
func DecodeStoredQueue(b []byte) (name string, id QID, cfg settings.QueueConfig, err error) {
	r, err := record.DecodeQueue(b)
	if err != nil {
		return "", 0, settings.QueueConfig{}, err
	}
	return r.Name, r.ID, *r.Config, nil
}

// DecodeStoredBinding decodes a stored binding. It also returns the Queue.ID of the bound queue.
func DecodeStoredBinding(name string, v []byte) (Binding, QID, error) {
	b, err := decodeBinding(name, v)
	if err != nil {
		return Binding{}, 0, err
	}
	return b.Binding, b.id, nil
}

// LeaseTickMS is how long after its deadline a lease may still be active.
const LeaseTickMS = lanes.LeaseTickMS

// RecordPostponeMS is how long the engine may postpone writing a delivery record after it has delivered a message to a
// session, in milliseconds.
const RecordPostponeMS = commit.RecordPostponeMS
