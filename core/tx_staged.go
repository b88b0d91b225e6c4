package core

import (
	"cmp"
	"context"
	"slices"

	"github.com/leasemq/broker/core/access"
)

// StagedTx is the content of a transaction after tracing and interception. It can be encoded with encoding/gob and
// committed on another engine.
type StagedTx struct {
	Ops      []StagedOp
	Records  []StagedRecord
	Producer ProducerSeq // see Tx.Deduplicate
}

// StagedOp is a queue publish, a topic publish or a settlement. Exactly one of Message, Topic and Settlement is set.
type StagedOp struct {
	Queue      string // empty for a topic publish
	Message    *Message
	Topic      *TopicPublish
	Settlement *Settlement
	// Publisher is set if Tx.PublishTopicAs named another client. Its fields Remote and Valid are nil.
	Publisher *Principal
	MustHold  bool // the settlement comes from Tx.SettleHeld
	// Converted is set if an interceptor rerouted the message from a queue to a topic or the reverse.
	Converted bool
}

// StagedRecord writes or deletes a record.
type StagedRecord struct {
	Name  string
	Value []byte
	Drop  bool
}

// TxResult is the result of committing a StagedTx.
type TxResult struct {
	Published []Published   // see Tx.Commit
	Topics    []TopicResult // see Tx.Topics
	Duplicate bool          // see Tx.Duplicate
}

// router returns the router if the commit may involve another shard.
func (t *Tx) router() Router {
	c := t.client
	r := c.router()
	if r == nil || t.done || t.size == 0 {
		return nil
	}
	if c.engine.shard != HomeShard || t.producer != (ProducerSeq{}) || slices.ContainsFunc(t.ops, func(op txOp) bool {
		return op.topic == nil && (op.settle.Receipt.Shard != HomeShard || c.routerFor(op.queue) != nil)
	}) {
		return r
	}
	return nil
}

// commitVia starts the commit through a router. The done callback may be nil.
func (t *Tx) commitVia(ctx context.Context, r Router, done func([]Published, error)) error {
	routed := new(TxResult)
	t.done, t.routed = true, routed
	return r.Commit(ctx, t.client, t.Staged(), func(result TxResult, err error) {
		if *routed = result; done != nil {
			done(result.Published, err)
		}
	})
}

// Staged returns the transaction's content. The result shares the messages and record values with the transaction.
func (t *Tx) Staged() *StagedTx {
	s := &StagedTx{Ops: make([]StagedOp, len(t.ops)), Producer: t.producer}
	for i := range t.ops {
		op := &t.ops[i]
		s.Ops[i] = StagedOp{Queue: op.queue, Message: op.msg, Topic: op.topic, Converted: op.converted}
		switch {
		case op.msg == nil && op.topic == nil:
			s.Ops[i].Settlement, s.Ops[i].MustHold = &op.settle, op.settle.mustHold
		case op.topic != nil && op.topic.by != nil && op.topic.by != t.client:
			p := op.topic.by.principal
			p.Remote, p.Valid = nil, nil
			s.Ops[i].Publisher = &p
		}
	}
	for _, r := range t.records {
		s.Records = append(s.Records, StagedRecord{Name: r.name, Value: r.value, Drop: r.value == nil})
	}
	return s
}

// Commit commits the transaction on the engine of c, as [Tx.CommitAsync] does. It authorizes the operations for c, but
// calls no tracer or interceptor.
func (s *StagedTx) Commit(c *Client, done func(TxResult, error)) error {
	t := &Tx{client: c, producer: s.Producer, ops: make([]txOp, 0, len(s.Ops))}
	for i := range s.Ops {
		if err := t.restore(&s.Ops[i]); err != nil {
			return err
		}
	}
	for _, r := range s.Records {
		var err error
		if r.Drop {
			err = t.DropRecord(r.Name)
		} else {
			err = t.PutRecord(r.Name, r.Value)
		}
		if err != nil {
			return err
		}
	}
	_, pending, err := t.commit(func(out []Published, err error) { done(TxResult{out, t.topics, t.duplicate}, err) })
	if err == nil && pending == nil {
		done(TxResult{}, nil)
	}
	return err
}

// restore authorizes a staged operation and adds it to the transaction. After an error, the transaction is unusable.
func (t *Tx) restore(op *StagedOp) error {
	t.rerouted = t.rerouted || op.Converted
	switch {
	case op.Message != nil:
		t.sends++
		return cmp.Or(t.client.authorize(access.Write, op.Queue), t.add(txOp{queue: op.Queue, msg: op.Message, converted: op.Converted}, 1))
	case op.Topic != nil && (!op.Converted || len(op.Topic.Messages) == 1):
		p := *op.Topic
		if p.by = t.client; op.Publisher != nil {
			p.by = t.client.engine.Client(*op.Publisher)
		}
		t.copies += len(p.Messages)
		return cmp.Or(p.by.authorizePublish(&p), t.add(txOp{topic: &p, converted: op.Converted}, len(p.Messages)))
	case op.Settlement != nil:
		s := *op.Settlement
		s.mustHold = op.MustHold
		return t.Settle(op.Queue, s)
	}
	return ErrInvalidArgument
}
