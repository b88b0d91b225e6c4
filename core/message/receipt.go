package message

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"strings"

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
	Shard    uint16 // the shard that stores the message
}

// Key identifies a stored message among those of all shards. Sequence numbers repeat across shards.
type Key struct {
	Shard uint16
	Seq   change.Seq
}

// Key returns the key of the delivered message.
func (r Receipt) Key() Key { return Key{r.Shard, r.Ref.Seq} }

// ErrBadReceipt reports a malformed or forged receipt handle.
var ErrBadReceipt = errors.New("receipt is not valid")

// The first byte of an encoded Receipt is its format version. Version 2 has the shard number before the signature.
// Shard 0 uses version 1, which brokers without sharding understand.
const (
	receiptVersion        = 1
	shardedReceiptVersion = 2
)

// Sizes of a Receipt in binary form.
const (
	// receiptFieldBytes adds up the format version, Queue, Ref.QID, Ref.Place.Kind, Ref.Place.N, Ref.Seq, Receives and
	// Nonce.
	receiptFieldBytes   = 1 + 8 + 8 + 1 + 8 + 8 + 4 + 4
	signatureBytes      = 8
	receiptBytes        = receiptFieldBytes + signatureBytes
	shardedReceiptBytes = receiptBytes + 2
)

// ReceiptHandleBytes is the length of a receipt handle of shard 0. A receipt handle is a Receipt encoded as text.
const ReceiptHandleBytes = (receiptBytes + 2) / 3 * 4

// shardedHandleBytes is the length of a receipt handle of any other shard.
const shardedHandleBytes = (shardedReceiptBytes + 2) / 3 * 4

// ReceiptKey is the MAC key for receipt handles. All nodes of a shard share it.
type ReceiptKey struct{ K0, K1 uint64 }

// AppendHandle appends the text form of r: standard base64, as on Amazon SQS. Clients such as AWS's extended client
// use characters outside that alphabet as separators.
func (k ReceiptKey) AppendHandle(dst []byte, r Receipt) []byte {
	var b [shardedReceiptBytes]byte
	b[0] = receiptVersion
	binary.BigEndian.PutUint64(b[1:], uint64(r.Queue))
	binary.BigEndian.PutUint64(b[9:], uint64(r.Ref.QID))
	b[17] = byte(r.Ref.Place.Kind)
	binary.BigEndian.PutUint64(b[18:], r.Ref.Place.N)
	binary.BigEndian.PutUint64(b[26:], uint64(r.Ref.Seq))
	binary.BigEndian.PutUint32(b[34:], r.Receives)
	binary.BigEndian.PutUint32(b[38:], r.Nonce)
	signed := b[:receiptFieldBytes]
	if r.Shard != 0 {
		b[0] = shardedReceiptVersion
		signed = binary.BigEndian.AppendUint16(signed, r.Shard)
	}
	return base64.StdEncoding.AppendEncode(dst, binary.BigEndian.AppendUint64(signed, siphash.Hash(k.K0, k.K1, signed)))
}

// decodeHandle decodes a handle into b, and returns the number of signed bytes and the shard. It does not check the
// signature.
func decodeHandle(s string, b *[shardedReceiptBytes + 2]byte) (signed int, shard uint16, ok bool) {
	var text [shardedHandleBytes]byte
	if len(s) > len(text) {
		return 0, 0, false
	}
	encoding := base64.StdEncoding
	if !strings.HasSuffix(s, "=") { // issued by an earlier build; in standard base64, both sizes need padding
		encoding = base64.RawURLEncoding
	}
	// The last base64 character has unused bits, so several strings could decode to the same receipt. Strict decoding
	// prevents that by requiring those bits to be zero.
	n, err := encoding.Strict().Decode(b[:], text[:copy(text[:], s)])
	switch {
	case err != nil || len(s) != encoding.EncodedLen(n): // the decoder skips line breaks
		return 0, 0, false
	case n == receiptBytes && b[0] == receiptVersion:
		return n - signatureBytes, 0, true
	case n == shardedReceiptBytes && b[0] == shardedReceiptVersion:
		return n - signatureBytes, binary.BigEndian.Uint16(b[receiptFieldBytes:]), true
	}
	return 0, 0, false
}

// HandleShard returns the shard that a receipt handle names, or ErrBadReceipt if the handle is malformed. Only that
// shard can tell whether the handle is genuine.
func HandleShard(s string) (int, error) {
	var b [shardedReceiptBytes + 2]byte
	_, shard, ok := decodeHandle(s, &b)
	if !ok {
		return 0, ErrBadReceipt
	}
	return int(shard), nil
}

// ParseHandle decodes a receipt handle. It returns ErrBadReceipt if the handle is malformed or was not signed with k.
func (k ReceiptKey) ParseHandle(s string) (Receipt, error) {
	var b [shardedReceiptBytes + 2]byte
	signed, shard, ok := decodeHandle(s, &b)
	if !ok || siphash.Hash(k.K0, k.K1, b[:signed]) != binary.BigEndian.Uint64(b[signed:]) {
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
		Shard:    shard,
	}, nil
}
