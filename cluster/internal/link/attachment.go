package link

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/leasemq/broker/internal/bulk"
)

// Splitter is a value whose large byte slices travel as attachments, after its gob encoding. Gob would allocate about ten
// times their size, and copy them in a way that can pause the process; see package bulk.
type Splitter interface {
	// Split returns a copy of the value without the attachments. It must not modify the value. If it returns no
	// attachments, the value itself is sent.
	Split() (rest any, attachments [][]byte)
	// Join puts the attachments back into a decoded value, and reports whether they fit it.
	Join(attachments [][]byte) bool
}

// maxAttachments limits the attachments of one value.
const maxAttachments = 1 << 20

// split returns what gob must encode for a value, and the value's attachments.
func split(value any) (any, [][]byte) {
	if s, ok := value.(Splitter); ok {
		if rest, attachments := s.Split(); len(attachments) > 0 && len(attachments) <= maxAttachments {
			return rest, attachments
		}
	}
	return value, nil
}

// appendAttachments appends the number of attachments, and then the length and content of each. Numbers are uvarints.
func appendAttachments(b []byte, attachments [][]byte) []byte {
	size := binary.MaxVarintLen32
	for _, a := range attachments {
		size += binary.MaxVarintLen32 + len(a)
	}
	b = binary.AppendUvarint(bulk.Grow(b, size), uint64(len(attachments)))
	for _, a := range attachments {
		b = bulk.Append(binary.AppendUvarint(b, uint64(len(a))), a)
	}
	return b
}

// readAttachments reads the current record's attachments into target. A nil target discards them.
func (d *decoder) readAttachments(target any) error {
	count, err := d.readLength(maxAttachments)
	if err != nil {
		return err
	}
	var attachments [][]byte
	for range count {
		size, err := d.readLength(max(maxValueBytes-d.valueSize, 0))
		if err != nil {
			return err
		}
		a := make([]byte, size)
		if _, err := io.ReadFull(d, a); err != nil {
			return err
		}
		attachments = append(attachments, a)
	}
	if target == nil {
		return nil
	}
	if s, ok := target.(Splitter); ok && s.Join(attachments) {
		return nil
	}
	return fmt.Errorf("malformed record: %d unexpected attachments", count)
}

func (d *decoder) readLength(limit int) (int, error) {
	n, err := binary.ReadUvarint(d)
	if err == nil && n > uint64(limit) {
		err = fmt.Errorf("malformed record: length %d exceeds %d", n, limit)
	}
	return int(n), err
}
