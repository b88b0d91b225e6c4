package message

import (
	"encoding/base64"
	"encoding/binary"
	"errors"

	"github.com/dchest/siphash"

	"github.com/leasemq/broker/core/change"
)

// Receipt identifies one delivery of a message and says where the message is stored.
//
// Clients get it in a signed text form, the receipt handle. Checking the signature needs no stored delivery state, so a
// handle can be verified after a restart or on another node.
type Receipt struct {
	Queue    change.QID // ID of the queue, which stays the same across purges
	Ref      change.Ref
	Receives uint32
	Nonce    uint32
}

// ErrBadReceipt reports a malformed or forged receipt handle.
var ErrBadReceipt = errors.New("receipt is not valid")

// receiptVersion is the format version, stored in the first byte of an encoded Receipt.
const receiptVersion = 1

// receiptBytes is the size of a Receipt in binary form. It adds up the sizes of the format version, Queue, Ref.QID,
// Ref.Place.Kind, Ref.Place.N, Ref.Seq, Receives, Nonce and the signature (MAC).
const receiptBytes = 1 + 8 + 8 + 1 + 8 + 8 + 4 + 4 + 8

// ReceiptHandleBytes is the length of a receipt handle, which is a Receipt encoded as text.
const ReceiptHandleBytes = (receiptBytes*8 + 5) / 6

// ReceiptKey is the MAC key for receipt handles. All nodes of a cluster share it.
type ReceiptKey struct{ K0, K1 uint64 }

// AppendHandle appends the text form of r: URL-safe base64 without padding.
func (k ReceiptKey) AppendHandle(dst []byte, r Receipt) []byte {
	var b [receiptBytes]byte
	b[0] = receiptVersion
	binary.BigEndian.PutUint64(b[1:], uint64(r.Queue))
	binary.BigEndian.PutUint64(b[9:], uint64(r.Ref.QID))
	b[17] = byte(r.Ref.Place.Kind)
	binary.BigEndian.PutUint64(b[18:], r.Ref.Place.N)
	binary.BigEndian.PutUint64(b[26:], uint64(r.Ref.Seq))
	binary.BigEndian.PutUint32(b[34:], r.Receives)
	binary.BigEndian.PutUint32(b[38:], r.Nonce)
	binary.BigEndian.PutUint64(b[42:], siphash.Hash(k.K0, k.K1, b[:42]))
	return base64.RawURLEncoding.AppendEncode(dst, b[:])
}

// ParseHandle decodes a receipt handle. It returns ErrBadReceipt if the handle is malformed or was not signed with k.
func (k ReceiptKey) ParseHandle(s string) (Receipt, error) {
	var b [receiptBytes + 2]byte
	if len(s) != ReceiptHandleBytes {
		return Receipt{}, ErrBadReceipt
	}
	var text [ReceiptHandleBytes]byte
	copy(text[:], s)
	// The last base64 character has unused bits, so several strings could decode to the same receipt. Strict decoding
	// prevents that by requiring those bits to be zero.
	n, err := base64.RawURLEncoding.Strict().Decode(b[:], text[:])
	if err != nil || n != receiptBytes || b[0] != receiptVersion {
		return Receipt{}, ErrBadReceipt
	}
	if siphash.Hash(k.K0, k.K1, b[:42]) != binary.BigEndian.Uint64(b[42:]) {
		return Receipt{}, ErrBadReceipt
	}
	return Receipt{
		Queue: change.QID(binary.BigEndian.Uint64(b[1:])),
		Ref: change.Ref{
			QID:   change.QID(binary.BigEndian.Uint64(b[9:])),
			Place: change.Place{Kind: change.PlaceKind(b[17]), N: binary.BigEndian.Uint64(b[18:])},
			Seq:   change.Seq(binary.BigEndian.Uint64(b[26:])),
		},
		Receives: binary.BigEndian.Uint32(b[34:]),
		Nonce:    binary.BigEndian.Uint32(b[38:]),
	}, nil
}
