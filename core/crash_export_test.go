package core

// This file exports stored-value decoders to the crash model in package core_test.

// DecodeStoredDedup reads a deduplication entry.
func DecodeStoredDedup(b []byte) (MessageID, error) {
	d, err := decodeDedup(b)
	return d.id, err
}

// DecodeStoredQueue reads a queue record.
func DecodeStoredQueue(b []byte) (name string, id QID, cfg QueueConfig, err error) {
	r, err := decodeQueueRecord(b)
	if err != nil {
		return "", 0, QueueConfig{}, err
	}
	return r.Name, r.ID, r.Config, nil
}

// DecodeStoredBinding reads the record of a binding. The QID is its Queue.ID.
func DecodeStoredBinding(name string, v []byte) (Binding, QID, error) {
	b, err := decodeBinding(name, v)
	if err != nil {
		return Binding{}, 0, err
	}
	return b.Binding, b.id, nil
}

// LeaseTickMS is the maximum delay of a lease's expiry.
const LeaseTickMS = leaseTickMS

// RecordDeferMS is how long a session lease may go without a delivery record.
const RecordDeferMS = recordDeferMS
