package commit

import "slices"

// RecordBarrier is like Barrier, but only for the writes of the named record.
func (s *Sequencer) RecordBarrier(name string) *Result {
	return s.recordBarrier(func(written []byte) bool { return string(written) == name })
}

// RecordsBarrier is like Barrier, but only for the writes of the records whose names start with prefix.
func (s *Sequencer) RecordsBarrier(prefix string) *Result {
	return s.recordBarrier(func(written []byte) bool {
		return len(written) >= len(prefix) && string(written[:len(prefix)]) == prefix
	})
}

func (s *Sequencer) recordBarrier(matches func(name []byte) bool) *Result {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.ContainsFunc(s.open.records, matches) {
		s.hurryLocked()
		return s.open.done
	}
	for _, batch := range slices.Backward(s.sealed) {
		if slices.ContainsFunc(batch.records, matches) {
			return batch.done
		}
	}
	return s.completing // so that the reader also sees the messages that were stored with the records
}
