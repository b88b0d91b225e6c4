// Package paced reads stored records for a client, within its user's share of processor time and memory.
package paced

import (
	"context"
	"slices"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
)

// Index is a change.Index whose record reads wait for the user's turn, and for memory if the user holds too much. The
// result of each read counts toward the user's memory until the next read. An Index is not safe for concurrent use.
type Index struct {
	change.Index
	ctx     context.Context
	turns   *budget.Turns
	user    string
	account *budget.Account
	held    int
}

// Open returns an Index that reads from store until ctx ends. The pool may be nil. The caller must close the Index.
func Open(ctx context.Context, store change.Index, pool *budget.Pool, turns *budget.Turns, user string) *Index {
	x := &Index{Index: store, ctx: ctx, turns: turns, user: user, account: pool.Open(0, func() {})}
	x.account.SetUser(user)
	return x
}

// Close releases the memory of the last read.
func (x *Index) Close() { x.account.Close() }

// Record implements change.Index. It returns budget.ErrExhausted if no memory becomes free.
func (x *Index) Record(name string) (value []byte, err error) {
	err = x.read(func() error {
		value, err = x.Index.Record(name)
		x.held = len(value)
		return err
	})
	return value, err
}

// Records implements change.Index, with the same errors as Record. The visit function must not block.
func (x *Index) Records(prefix, after string, visit func(name string, value []byte) bool) error {
	return x.read(func() error {
		return x.Index.Records(prefix, after, func(name string, value []byte) bool {
			x.held += len(value)
			return visit(name, value)
		})
	})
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

// Page size limits for Walk.
const (
	recordPage      = 256
	recordPageBytes = 1 << 20
)

// Walk visits the stored records whose names have the prefix, starting after the given name. It copies a page of
// records at a time, so that no iterator is open while the callback runs.
func Walk(store change.Index, prefix, after string, visit func(name string, value []byte) bool) error {
	type record struct {
		name  string
		value []byte
	}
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
