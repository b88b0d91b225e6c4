package core

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core/dedup"
)

// ProducerSeq identifies a transaction that its producer may send again. The zero value identifies none.
type ProducerSeq struct {
	Key dedup.Key
	Seq int64
}

// Deduplicate makes the transaction take effect only once, even if the client sends it again after reconnecting. The
// producer's ID must stay the same across connections, and seq is the producer's number for the transaction. Each user
// has separate producer IDs.
//
// The commit of a duplicate applies nothing, and succeeds once the original is durable. A transaction that fails is not
// remembered. Package dedup describes the limits of the history.
func (t *Tx) Deduplicate(producer string, seq int64) {
	t.producer = ProducerSeq{dedup.MakeKey(t.client.principal.Name, producer), seq}
}

// Duplicate reports whether the transaction repeated an earlier one; see Deduplicate. It is valid after Commit. The
// results of a duplicate's publishes are zero values.
func (t *Tx) Duplicate() bool { return t.duplicate || t.routed != nil && t.routed.Duplicate }

// applyOnce implements commit for a transaction that has a producer.
func (t *Tx) applyOnce(async func([]Published, error)) (out []Published, done *commit, err error) {
	store, err := t.client.engine.producers.load(t.client.engine)
	if err != nil {
		return nil, nil, err
	}
	err = store.Commit(t.producer.Key, t.producer.Seq, func(r dedup.Record, duplicate bool) (err error) {
		if t.duplicate = duplicate; duplicate {
			t.ops, t.records, t.rerouted = nil, nil, false
		}
		t.records = append(t.records, txRecord{r.Name, r.Value})
		out, done, err = t.apply(async)
		return err
	})
	return out, done, err
}

// ImportProducers adds another shard's producer history to this shard's, and waits until the result is durable. The
// records are those whose names start with dedup.RecordPrefix.
func (e *Engine) ImportProducers(ctx context.Context, records []dedup.Record) error {
	store, err := e.producers.load(e)
	if err == nil {
		err = store.Import(records)
	}
	if err != nil {
		return err
	}
	return e.readBarrier(ctx)
}

// producerHistory loads an engine's dedup.Store on first use.
type producerHistory struct {
	loading sync.Mutex
	store   atomic.Pointer[dedup.Store]
}

func (h *producerHistory) load(e *Engine) (*dedup.Store, error) {
	if s := h.store.Load(); s != nil {
		return s, nil
	}
	h.loading.Lock()
	defer h.loading.Unlock()
	if s := h.store.Load(); s != nil {
		return s, nil
	}
	var records []dedup.Record
	err := e.broker.Records(context.Background(), dedup.RecordPrefix, "", func(name string, value []byte) bool {
		records = append(records, dedup.Record{Name: name, Value: value})
		return true
	})
	if err != nil {
		return nil, fmt.Errorf("load producer history: %w", err)
	}
	s, err := dedup.Open(records, func(changes []dedup.Record) error {
		tx := e.broker.Begin()
		for _, r := range changes {
			tx.records = append(tx.records, txRecord{r.Name, r.Value})
		}
		_, _, err := tx.apply(nil)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("load producer history: %w", err)
	}
	h.store.Store(s)
	return s, nil
}
