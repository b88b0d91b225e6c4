package storage

import (
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
)

// historySlots is the number of transitions (changes of epoch or generation) that a database remembers.
const historySlots = 1024

// recordTransition records that the epoch or the log generation has changed. It writes to b, which must be the batch
// that moves the database to the new epoch or generation.
//
// Only the latest historySlots transitions are kept. Each is stored in the slot numbered (epoch + generation) %
// historySlots, and overwrites an older transition there. The sum grows by one with each transition, so consecutive
// transitions use consecutive slots.
func recordTransition(b *pebble.Batch, t change.Transition) error {
	key := binary.BigEndian.AppendUint16([]byte(keyHistory), uint16((t.To.Generation+t.To.Epoch)%historySlots))
	var value []byte
	for _, at := range []change.LogPosition{t.From, t.To} {
		value = position{pos: change.Pos(at.Seq), time: at.Time, log: &at}.append(value)
	}
	return b.Set(key, value, nil)
}

// History returns the last log position that a replicated database has applied. It also lists the earlier positions at
// which a new epoch or log generation began.
func (d *DB) History() (h change.History, err error) {
	s := d.scan()
	defer s.release()
	s.within(spaceMetadata, "", "") // use one scan, so that the position and the transitions come from the same moment
	err = s.walk("history", func(key, v []byte) (_ bool, err error) {
		if string(key) == keyPosition {
			h.At, err = decodeLogPosition(v)
		} else if strings.HasPrefix(string(key), keyHistory) {
			var t change.Transition
			if t.From, err = decodeLogPosition(v[:len(v)/2]); err == nil {
				t.To, err = decodeLogPosition(v[len(v)/2:])
			}
			h.Transitions = append(h.Transitions, t)
		}
		return true, err
	})
	return h, err
}

func decodeLogPosition(v []byte) (change.LogPosition, error) {
	p, err := decodePosition(v)
	switch {
	case err != nil:
		return change.LogPosition{}, err
	case p.log == nil:
		return change.LogPosition{}, fmt.Errorf("decode log position: %w", ErrStandalone)
	}
	return *p.log, nil
}
