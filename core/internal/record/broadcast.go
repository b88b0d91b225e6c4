package record

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core/change"
)

const (
	// BroadcastPrefix starts the names of all records of broadcasts.
	BroadcastPrefix  = "broadcast/"
	broadcastVersion = 1
	// BroadcastPage is the number of targets that one progress record covers.
	BroadcastPage = 1024
)

// Broadcast is a published message that has yet to be appended to some of its queues.
type Broadcast struct {
	Seq       change.Seq
	Message   []byte       // a message record
	Immediate bool         // the queues' default delays do not apply
	Targets   []change.QID // permanent queue IDs, in ascending order

	done []byte // one bit for each target, in whole pages; nil until the first is set
}

func (b *Broadcast) name() []byte { return fmt.Appendf(nil, "%s%016x", BroadcastPrefix, uint64(b.Seq)) }

func (b *Broadcast) pageName(page int) []byte { return fmt.Appendf(b.name(), "/%x", page) }

func (b *Broadcast) pages() int { return (len(b.Targets) + BroadcastPage - 1) / BroadcastPage }

func (b *Broadcast) page(n int) []byte {
	if b.done == nil {
		b.done = make([]byte, b.pages()*BroadcastPage/8)
	}
	return b.done[n*BroadcastPage/8:][:BroadcastPage/8]
}

// Done reports whether MarkDone was called for the target with index i.
func (b *Broadcast) Done(i int) bool { return b.done != nil && b.done[i/8]&(1<<(i%8)) != 0 }

// MarkDone records that the target with index i needs no further copy. PutProgress stores that.
func (b *Broadcast) MarkDone(i int) { b.page(i / BroadcastPage)[i%BroadcastPage/8] |= 1 << (i % 8) }

// Remaining returns the targets that are not done.
func (b *Broadcast) Remaining() (ids []change.QID) {
	for i, id := range b.Targets {
		if !b.Done(i) {
			ids = append(ids, id)
		}
	}
	return ids
}

// Encode returns the value for Put. It does not depend on Seq.
func (b *Broadcast) Encode() []byte {
	v := change.AppendBool([]byte{broadcastVersion}, b.Immediate)
	v = append(binary.AppendUvarint(v, uint64(len(b.Message))), b.Message...)
	var previous change.QID
	for _, id := range b.Targets {
		v = binary.AppendUvarint(v, uint64(id-previous))
		previous = id
	}
	return v
}

// Put returns the edit that stores a result of Encode.
func (b *Broadcast) Put(value []byte) change.Edit {
	return change.Edit{Kind: change.EditPutRecord, Key: b.name(), Value: value}
}

// PutProgress returns the edit that stores the progress of a page of targets.
func (b *Broadcast) PutProgress(page int) change.Edit {
	return change.Edit{Kind: change.EditPutRecord, Key: b.pageName(page), Value: b.AppendProgress(nil, page)}
}

// AppendProgress appends the value of the edit that PutProgress returns. Its length is constant.
func (b *Broadcast) AppendProgress(v []byte, page int) []byte {
	return append(append(v, broadcastVersion), b.page(page)...)
}

// Drop passes the edits that delete all of b's records to put.
func (b *Broadcast) Drop(put func(change.Edit)) {
	put(change.Edit{Kind: change.EditDropRecord, Key: b.name()})
	for page := range b.pages() {
		put(change.Edit{Kind: change.EditDropRecord, Key: b.pageName(page)})
	}
}

func (b *Broadcast) decode(v []byte) bool {
	r := change.Reader{Rest: v}
	b.Immediate = r.Byte() == 1
	b.Message = r.Bytes()
	for id := change.QID(0); len(r.Rest) > 0 && !r.Failed; {
		next := id + change.QID(r.Uvarint())
		if next <= id {
			return false
		}
		b.Targets = append(b.Targets, next)
		id = next
	}
	return !r.Failed && len(b.Targets) > 0
}

// ReadBroadcasts returns the stored broadcasts, oldest first. If it cannot decode a record, it returns the others together with
// an error that wraps change.ErrCorrupt.
func ReadBroadcasts(store change.Index) ([]Broadcast, error) {
	return readBroadcasts(store, slices.Clone)
}

// ReadBroadcastTargets is like ReadBroadcasts, but leaves the messages in the store. It returns their sizes instead.
func ReadBroadcastTargets(store change.Index) (all []Broadcast, sizes []int, err error) {
	all, err = readBroadcasts(store, func(message []byte) []byte {
		sizes = append(sizes, len(message))
		return nil
	})
	return all, sizes, err
}

// ReadBroadcast returns one stored broadcast, without its progress.
func ReadBroadcast(store change.Index, seq change.Seq) (Broadcast, error) {
	b := Broadcast{Seq: seq}
	v, err := store.Record(string(b.name()))
	if err == nil && (len(v) == 0 || v[0] != broadcastVersion || !b.decode(v[1:])) {
		err = fmt.Errorf("record %q: %w", b.name(), change.ErrCorrupt)
	}
	return b, err
}

// readBroadcasts sets each Message to the result of keep, whose argument is valid only during the call.
func readBroadcasts(store change.Index, keep func(message []byte) []byte) (all []Broadcast, _ error) {
	add := func(name string, v []byte) bool {
		seqText, pageText, isPage := strings.Cut(name[len(BroadcastPrefix):], "/")
		seq, err := strconv.ParseUint(seqText, 16, 64)
		switch {
		case err != nil || len(v) == 0 || v[0] != broadcastVersion:
			return false
		case !isPage:
			b := Broadcast{Seq: change.Seq(seq)}
			if !b.decode(v[1:]) {
				return false
			}
			b.Message = keep(b.Message)
			all = append(all, b)
			return true
		case len(all) == 0 || all[len(all)-1].Seq != change.Seq(seq):
			return true // a salvage has lost the broadcast
		}
		b := &all[len(all)-1]
		page, err := strconv.ParseUint(pageText, 16, 31)
		return err == nil && int(page) < b.pages() && copy(b.page(int(page)), v[1:]) == BroadcastPage/8
	}
	var bad error
	err := store.Records(BroadcastPrefix, "", func(name string, v []byte) bool {
		if !add(name, v) {
			bad = fmt.Errorf("record %q: %w", name, change.ErrCorrupt)
		}
		return true
	})
	if err != nil {
		return nil, err
	}
	return all, bad
}
