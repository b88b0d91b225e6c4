package main

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
)

const (
	// Length of an encoded stamp: 4 hex digits for the producer, 12 for the sequence number, 16 for the time.
	stampBytes   = 32
	seqBits      = 48
	maxProducers = 1 << (64 - seqBits)
	maxBodyBytes = 16 << 20

	// poolBits sets the size of bodyPool's random data to 2^22 bytes (4 MiB). Each body is a slice of that data. With a
	// small pool, many bodies would share bytes, and the server could save work by compressing them.
	poolBits = 22

	minJSONBytes = 64 // Enough for a JSON body without any items.
)

// stamp identifies a message. Every message body contains an encoded stamp.
type stamp struct {
	producer int
	seq      int64
	due      time.Duration // Scheduled send time, as an offset from the start of the run.
}

// bodyPool generates and verifies message bodies. It is safe for concurrent use.
//
// A body has two parts:
//   - A header, called the stamp, which identifies the message.
//   - Filler copied from the pool's random bytes, at an offset computed from the stamp.
//
// A consumer computes the same offset and compares every byte to detect corruption.
type bodyPool struct {
	size   int
	random []byte
	// A JSON body has fixed text before the stamp, between the two parts, and at the end.
	prefix, infix, suffix string
	recordBytes           uint64 // The filler starts at a multiple of this offset.
}

// newBodyPool returns a generator of bodies of the given size. For protocols that cannot carry binary data, set the
// text argument to true. Bodies then contain only letters, digits, "-" and "_".
func newBodyPool(seed uint64, size int, text bool) *bodyPool {
	const alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
	var key [32]byte
	binary.BigEndian.PutUint64(key[:], seed)
	random := make([]byte, 1<<poolBits+size)
	_, _ = rand.NewChaCha8(key).Read(random) // Never fails.
	if text {
		for i, c := range random {
			random[i] = alphabet[c%64]
		}
	}
	return &bodyPool{size: size, random: random, recordBytes: 1}
}

// newJSONPool returns a generator of JSON documents of the given size. Each is an order with a list of items, and has
// a quote every few bytes.
func newJSONPool(seed uint64, size int) *bodyPool {
	rng := rand.New(rand.NewPCG(seed, 0))
	item := func(dst []byte) []byte { // All items have the same length.
		return fmt.Appendf(dst, `{"sku":"%08x","name":"Part %05d","count":%d,"price":%d.%02d,"tags":["new","sale"]},`,
			rng.Uint32(), rng.IntN(1e5), 1+rng.IntN(9), 10+rng.IntN(90), rng.IntN(100))
	}
	p := &bodyPool{size: size, prefix: `{"id":"`, infix: `","items":[`, suffix: `{}]}`, random: item(nil)}
	p.recordBytes = uint64(len(p.random))
	p.suffix += strings.Repeat(" ", p.fillerBytes()%len(p.random))
	for len(p.random) < 1<<poolBits+size {
		p.random = item(p.random)
	}
	return p
}

func (p *bodyPool) fillerBytes() int {
	return p.size - stampBytes - len(p.prefix) - len(p.infix) - len(p.suffix)
}

// append generates the body of the message with stamp s and appends it to dst.
func (p *bodyPool) append(dst []byte, s stamp) []byte {
	var raw [stampBytes / 2]byte
	id := uint64(s.producer)<<seqBits | uint64(s.seq)
	binary.BigEndian.PutUint64(raw[:], id)
	binary.BigEndian.PutUint64(raw[8:], uint64(s.due))
	dst = hex.AppendEncode(append(dst, p.prefix...), raw[:])
	dst = append(dst, p.infix...)
	dst = append(dst, p.padding(id, uint64(s.due))...)
	return append(dst, p.suffix...)
}

// parse decodes the header (the stamp) that identifies a message, and reports whether the body is intact.
func (p *bodyPool) parse(body []byte) (stamp, bool) {
	if len(body) != p.size {
		return stamp{}, false
	}
	body, hasPrefix := bytes.CutPrefix(body, []byte(p.prefix))
	body, hasSuffix := bytes.CutSuffix(body, []byte(p.suffix))
	var raw [stampBytes / 2]byte
	_, err := hex.Decode(raw[:], body[:stampBytes])
	id := binary.BigEndian.Uint64(raw[:])
	due := binary.BigEndian.Uint64(raw[8:])
	s := stamp{producer: int(id >> seqBits), seq: int64(id % (1 << seqBits)), due: time.Duration(due)}
	filler, hasInfix := bytes.CutPrefix(body[stampBytes:], []byte(p.infix))
	framed := hasPrefix && hasInfix && hasSuffix
	return s, err == nil && framed && bytes.Equal(filler, p.padding(id, due))
}

func (p *bodyPool) padding(id, due uint64) []byte {
	// Hash the message's ID and send time to an offset in the random data. This is Fibonacci hashing: the multiplier is
	// 2^64 divided by the golden ratio.
	offset := (id + due) * 0x9e3779b97f4a7c15 >> (64 - poolBits)
	return p.random[offset-offset%p.recordBytes:][:p.fillerBytes()]
}
