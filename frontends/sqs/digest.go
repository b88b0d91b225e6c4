package sqs

import (
	"crypto/md5"
	"encoding/binary"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
)

// digest is a hex-encoded MD5 checksum for the client to verify. The zero value means absent.
type digest [2 * md5.Size]byte

// digests holds the checksums of a sent message.
type digests struct {
	body       digest
	attributes digest
	system     digest
}

func (d *digest) isZero() bool { return d[0] == 0 }

func (d *digest) set(b []byte) {
	sum := md5.Sum(b)
	hex.Encode(d[:], sum[:])
}

// digestField writes a digest to the response as the named field. A zero digest is omitted.
func (w *responseWriter) digestField(name string, d *digest) {
	if d.isZero() {
		return
	}
	w.beginPlain(name)
	w.b = append(w.b, d[:]...)
	w.endPlain(name)
}

// AWS's attribute digest algorithm uses these bytes to mark a value as a string or as binary data.
const (
	transportString = 1 // also used for numbers
	transportBinary = 2
)

// digestAttributes returns the MD5 digest of the attributes at the given indexes. As a side effect, it sorts the
// indexes by attribute name.
func (req *request) digestAttributes(attributes []core.Attribute, order []int) (d digest) {
	if len(order) == 0 {
		return d
	}
	slices.SortFunc(order, func(a, b int) int { return strings.Compare(attributes[a].Name, attributes[b].Name) })
	b := req.scratch[:0]
	for _, i := range order {
		a := &attributes[i]
		b = appendSized(b, bytesOf(a.Name))
		b = appendSized(b, bytesOf(a.Type))
		if isBinary(a.Type) {
			b = append(b, transportBinary)
		} else {
			b = append(b, transportString)
		}
		b = appendSized(b, a.Value)
	}
	req.scratch = b
	d.set(b)
	return d
}

func appendSized(dst, b []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(b)))
	return append(dst, b...)
}

// isBinary reports whether dataType is Binary, ignoring a custom suffix such as ".png".
func isBinary(dataType string) bool {
	base, _, _ := strings.Cut(dataType, ".")
	return base == "Binary"
}
