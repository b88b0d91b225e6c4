package format5

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/storage"
)

// counterBits is the width of the counter in a sequence number or queue ID. The higher bits hold the term, which rose at
// each start.
const counterBits = 40

var errUnsupported = errors.New("unknown name or layout")

// converter translates the keys and values of one store. Its memory use depends only on the number of sessions and
// durable subscriptions.
type converter struct {
	old   *storage.Raw
	clean bool   // the broker was stopped cleanly
	term  uint64 // the highest term found so far
	// recordsChoices is set if any queue records its creator or where its settings come from. The first version of the
	// format recorded neither.
	recordsChoices bool

	renamed map[string]string // new queue names, by old name
	owners  map[string]string // the user of a session or durable subscription, by the old name of its queue
}

func newConverter(old *storage.Raw) (*converter, error) {
	c := &converter{old: old, renamed: map[string]string{}, owners: map[string]string{}}
	var format uint64
	err := old.Scan("!", func(key, value []byte) error {
		r := change.Reader{Rest: value}
		version := r.Byte()
		switch string(key) {
		case "!v":
			format = readUint32(&r)
		case "!t":
			c.term = readUint32(&r)
		case "!c":
			c.clean = true
		case "!r":
			if version != 1 {
				return fmt.Errorf("%w: run 'broker backup create' with the earlier version, and restore that backup",
					storage.ErrReplicated)
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if format != storage.ConvertibleFormat {
		return nil, fmt.Errorf("%w: the format record has version %d", change.ErrCorrupt, format)
	}
	return c, c.planNames()
}

// copyTo passes every converted key and value to put.
func (c *converter) copyTo(put func(key, value []byte) error) error {
	err := c.old.Scan("", func(key, value []byte) error {
		newKey, newValue, err := c.convert(key, value)
		if err != nil {
			return fmt.Errorf("cannot convert %s: %w", c.describe(key), err)
		}
		if newKey == nil {
			return nil
		}
		return put(newKey, newValue)
	})
	if err != nil {
		return err
	}
	return put([]byte("asequence-limit"), seqRecord(c.term))
}

// seqRecord encodes the first sequence number after the given term.
func seqRecord(term uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{1}, (term+1)<<counterBits)
}

// convert returns a nil key for a record that format 7 does not need.
func (c *converter) convert(key, value []byte) (newKey, newValue []byte, err error) {
	if len(key) == 0 {
		return nil, nil, errUnsupported
	}
	switch key[0] {
	case '!':
		if string(key) != "!r" {
			return nil, nil, nil
		}
		return key, value, nil
	case 'a':
		name, value, err := c.record(string(key[1:]), value)
		if name == "" {
			return nil, nil, err
		}
		return []byte("a" + name), value, err
	case 'n':
		return []byte("n" + c.queueName(string(key[1:]))), value, nil
	}
	if newKey, err = c.widenKey(key); err != nil {
		return nil, nil, err
	}
	const queueStateKeyBytes = 1 + 8 + 1
	switch {
	case key[0] == 'q':
		value, err = c.queue(value)
	case key[0] == 'd', key[0] == 'm' && len(newKey) > queueStateKeyBytes:
		value, err = c.message(value)
	case key[0] == 'x':
		value = dedupEntry(value)
	}
	return newKey, value, err
}

// dedupEntry gives an entry without a group hash the hash 0, which matches every group.
func dedupEntry(value []byte) []byte {
	padded := make([]byte, 1+8+8+16+8)
	copy(padded, value)
	return padded
}

// widenKey rewrites the sequence numbers and queue IDs in a key as 8 bytes each.
func (c *converter) widenKey(key []byte) ([]byte, error) {
	r := change.Reader{Rest: key[1:]}
	out := append(make([]byte, 0, 32), key[0])
	keep := func(n int) { out = append(out, r.Take(n)...) }
	number := func() {
		term := readOrdered(&r)
		c.term = max(c.term, term)
		out = binary.BigEndian.AppendUint64(out, term<<counterBits|readOrdered(&r))
	}
	switch key[0] {
	case 'e', 'q', 't':
		number()
	case 'b':
		number()
		number()
	case 'd':
		number()
		keep(6) // due time
		number()
	case 'g':
		number()
		keep(placeBytes(&r))
	case 'm', 's':
		number()
		if string(r.Rest) == "\xff" { // the queue's counts and cursors
			keep(1)
			break
		}
		keep(placeBytes(&r))
		number()
	case 'x':
		keep(4) // minute
		number()
		keep(16) // hash
	default:
		r.Failed = true
	}
	return out, finish(&r)
}

// placeBytes returns the length of the place that r reads next.
func placeBytes(r *change.Reader) int {
	lengths := [...]int{change.PlaceTail: 1, change.PlacePriority: 2, change.PlaceGroup: 9, change.PlaceDelayed: 7}
	if len(r.Rest) == 0 || int(r.Rest[0]) >= len(lengths) {
		r.Failed = true
		return 0
	}
	return lengths[r.Rest[0]]
}

// readOrdered reads a big-endian number whose first byte starts with a 1 bit for each further byte.
func readOrdered(r *change.Reader) uint64 {
	first := r.Byte()
	more := bits.LeadingZeros8(^first)
	n := uint64(first & (0x7f >> more))
	for _, b := range r.Take(more) {
		n = n<<8 | uint64(b)
	}
	if n>>counterBits != 0 {
		r.Failed = true
	}
	return n
}

func readUint32(r *change.Reader) (n uint64) {
	for _, b := range r.Take(4) {
		n = n<<8 | uint64(b)
	}
	return n
}

// finish returns an error unless r has read exactly its input.
func finish(r *change.Reader) error {
	if r.Failed || len(r.Rest) > 0 {
		return errUnsupported
	}
	return nil
}

// describe names a key for the operator.
func (c *converter) describe(key []byte) string {
	if len(key) > 0 && key[0] == 'a' {
		return fmt.Sprintf("the record %q", key[1:])
	}
	text := fmt.Sprintf("the key %q", key)
	wide, _ := c.widenKey(append(key[:len(key):len(key)], 0))
	if len(wide) > 8 {
		_ = c.old.Scan("n", func(name, value []byte) error { // the queue's name is optional
			if string(value) == "\x01"+string(wide[1:9]) {
				text += fmt.Sprintf(" of queue %q", name[1:])
			}
			return nil
		})
	}
	return text
}
