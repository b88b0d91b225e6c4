// Package paced reads stored records for a client, within its user's share of processor time and memory.
package paced

import (
	"context"
	"slices"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
)

// Index reads records from a change.Index. Each read waits for the user's turn, and for memory if the user holds too much.
// The result of a read counts toward the user's memory until the next read. An Index is not safe for concurrent use.
type Index struct {
	store   change.Index
	ctx     context.Context
	turns   *budget.Turns
	user    string
	account *budget.Account
	held    int
}

// Open returns an Index that reads from store until ctx ends. The pool may be nil. The caller must close the Index.
func Open(ctx context.Context, store change.Index, pool *budget.Pool, turns *budget.Turns, user string) *Index {
	x := &Index{store: store, ctx: ctx, turns: turns, user: user, account: pool.Open(0, func() {})}
	x.account.SetUser(user)
	return x
}

// Close releases the memory of the last read.
func (x *Index) Close() { x.account.Close() }

// Record returns a copy of a record, or nil. It returns budget.ErrExhausted if no memory becomes free.
func (x *Index) Record(name string) (value []byte, err error) {
	err = x.read(func() error {
		value, err = x.store.Record(name)
		x.held = len(value)
		return err
	})
	return value, err
}

// A Filter reports whether a search wants a record. The next and more results are as in change.Index.SeekRecords. A Filter
// must not block.
type Filter func(name string) (wanted bool, next string, more bool)

// Search is like Walk, but copies and visits only the records that filter wants. It returns the same errors as Record.
// One turn examines at most a page of records, wanted or not.
func (x *Index) Search(prefix, after string, filter Filter, visit func(name string, value []byte) bool) error {
	from := after + "\x00" // the first possible name that follows after
	for x.ctx.Err() == nil {
		var page []record
		examined := 0
		full := false
		err := x.read(func() error {
			return x.store.SeekRecords(prefix, from, func(name string, value []byte) (string, bool) {
				if examined == recordPage || x.held >= recordPageBytes {
					from = name
					full = true
					return "", false
				}
				examined++
				wanted, next, more := filter(name)
				if wanted {
					page = append(page, record{name, slices.Clone(value)})
					x.held += len(name) + len(value)
				}
				return next, more
			})
		})
		if err != nil {
			return err
		}

		for _, r := range page {
			if !visit(r.name, r.value) {
				return nil
			}
		}
		if !full {
			return nil
		}
	}
	return x.ctx.Err()
}

func (x *Index) read(f func() error) error {
	x.account.Add(-x.held)
	x.held = 0
	endTurn := x.turns.Take(x.user, x.ctx.Done())
	if endTurn == nil {
		return x.ctx.Err()
	}
	defer endTurn()
	// The size of the result is unknown, so wait as for a large allocation.
	const large = budget.SmallBytes + 1
	if err := x.account.Reserve(x.ctx, large); err != nil {
		return err
	}
	err := f()
	x.account.Add(x.held - large)
	return err
}

type record struct {
	name  string
	value []byte
}

// Page size limits for Walk and Index.Search.
const (
	recordPage      = 256
	recordPageBytes = 1 << 20
)

// Walk visits the stored records whose names have the prefix, starting after the given name. It copies a page of
// records at a time, so that no iterator is open while the callback runs.
func Walk(store change.Index, prefix, after string, visit func(name string, value []byte) bool) error {
	for {
		var page []record
		size := 0
		err := store.Records(prefix, after, func(name string, v []byte) bool {
			page = append(page, record{name, slices.Clone(v)})
			size += len(v)
			return len(page) < recordPage && size < recordPageBytes
		})
		if err != nil {
			return err
		}
		for _, r := range page {
			if !visit(r.name, r.value) {
				return nil
			}
		}
		if len(page) < recordPage && size < recordPageBytes {
			return nil
		}
		after = page[len(page)-1].name
	}
}
