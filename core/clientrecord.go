package core

import (
	"cmp"
	"context"
	"slices"

	"github.com/leasemq/broker/core/change"
)

// Limits on the key-value records that frontends store.
const (
	MaxRecordNameBytes  = 1 << 10
	MaxRecordValueBytes = 256 << 10
)

// The storage name of a frontend's record is clientRecordPrefix followed by the name that the frontend chose. The
// stored value is the byte clientRecordVersion followed by the frontend's value.
const (
	clientRecordPrefix  = "client/"
	clientRecordVersion = 1
)

// Page size limits for walkRecords.
const (
	recordPage      = 256
	recordPageBytes = 1 << 20
)

// txRecord is a pending record write. A nil value deletes the record.
type txRecord struct {
	name  string
	value []byte
}

// PutRecord creates or replaces an opaque key-value record, such as session state. The caller must not modify the value
// before Commit. If the transaction writes or drops a record more than once, the last operation wins.
//
// All frontends share one namespace, so each must start its record names with its own name and a slash, as in "mqtt/".
func (t *Tx) PutRecord(name string, value []byte) error {
	if value == nil {
		value = []byte{}
	}
	return t.addRecord(txRecord{name: name, value: value})
}

// DropRecord deletes a record if it exists.
func (t *Tx) DropRecord(name string) error { return t.addRecord(txRecord{name: name}) }

func (t *Tx) addRecord(r txRecord) error {
	switch {
	case r.name == "" || len(r.name) > MaxRecordNameBytes || len(r.value) > MaxRecordValueBytes:
		return ErrInvalidArgument
	case t.done || t.size+1 > MaxTxOps:
		return ErrInvalidArgument
	}
	t.size++
	t.records = append(t.records, r)
	return nil
}

// write appends the record's edit to batch.
func (r *txRecord) write(batch *commitBatch) {
	e := change.Edit{Kind: change.EditDropRecord, Key: []byte(clientRecordPrefix + r.name)}
	if r.value != nil {
		e.Kind, e.Value = change.EditPutRecord, slices.Concat([]byte{clientRecordVersion}, r.value)
	}
	batch.put(e)
}

// Record returns the value stored by Tx.PutRecord, or nil. It first waits for earlier commits to be durable.
func (c *Client) Record(ctx context.Context, name string) ([]byte, error) {
	if r := c.homeRouter(); r != nil {
		return r.Record(ctx, c, name)
	}
	return c.engine.clientRecord(ctx, name)
}

// clientRecord implements Client.Record on this shard.
func (e *Engine) clientRecord(ctx context.Context, name string) ([]byte, error) {
	if err := e.readBarrier(ctx); err != nil {
		return nil, err
	}
	v, err := e.store.Record(clientRecordPrefix + name)
	if err != nil || v == nil {
		return nil, err
	}
	return recordValue(v)
}

// Records calls visit, in name order, for each record whose name has the prefix and sorts after the given name. It sees
// all earlier commits and may see concurrent ones.
//
// The callback returns false to stop. It runs without locks and may keep the value.
func (c *Client) Records(ctx context.Context, prefix, after string, visit func(name string, value []byte) bool) error {
	if r := c.homeRouter(); r != nil {
		return r.Records(ctx, c, prefix, after, visit)
	}
	return c.engine.clientRecords(ctx, prefix, after, visit)
}

// clientRecords implements Client.Records on this shard.
func (e *Engine) clientRecords(ctx context.Context, prefix, after string, visit func(name string, value []byte) bool) error {
	if err := e.readBarrier(ctx); err != nil {
		return err
	}
	if after != "" {
		after = clientRecordPrefix + after
	}
	var bad error
	err := walkRecords(e.store, clientRecordPrefix+prefix, after, func(name string, v []byte) bool {
		if v, bad = recordValue(v); bad != nil {
			return false
		}
		if !visit(name[len(clientRecordPrefix):], v) {
			return false
		}
		bad = ctx.Err()
		return bad == nil
	})
	return cmp.Or(err, bad)
}

func recordValue(v []byte) ([]byte, error) {
	if len(v) == 0 || v[0] != clientRecordVersion {
		return nil, ErrCorrupt
	}
	return v[1:], nil
}

// readBarrier waits until all accepted operations are durable, so that a later read from storage sees their effects.
func (e *Engine) readBarrier(ctx context.Context) error {
	if err := e.life.checkServing(); err != nil {
		return err
	}
	return wait(ctx, e.seq.barrier())
}

// walkRecords visits the stored records whose names have the prefix, starting after the given name. It copies a page of
// records at a time, so that no iterator is open while the callback runs.
func walkRecords(store change.Catalog, prefix, after string, visit func(name string, value []byte) bool) error {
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
