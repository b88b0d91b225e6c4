package sqs

import (
	"time"

	"github.com/leasemq/broker/core"
)

// maxReceiptHandle is AWS's maximum receipt handle length. This broker's handles are shorter.
const maxReceiptHandle = 1024

func deleteMessage(req *request) error {
	return req.settleOne("DeleteMessage", core.SettleDelete)
}

func changeMessageVisibility(req *request) error {
	return req.settleOne("ChangeMessageVisibility", core.SettleExtend)
}

func deleteMessageBatch(req *request) error {
	return req.settleBatch("DeleteMessageBatch", core.SettleDelete)
}

func changeMessageVisibilityBatch(req *request) error {
	return req.settleBatch("ChangeMessageVisibilityBatch", core.SettleExtend)
}

// settleOne deletes one message or changes its visibility timeout, for the SQS actions DeleteMessage and
// ChangeMessageVisibility.
func (req *request) settleOne(name string, do core.SettleAction) error {
	queue, err := req.consumeQueue()
	if err != nil {
		return err
	}
	e := &req.params.one
	if e.handle == nil {
		return missing("ReceiptHandle")
	}
	s, err := settlement(e, do)
	if err != nil {
		return err
	}
	req.settlements = append(req.settlements, s)
	if err := req.settle(queue); err != nil {
		return err
	}
	if err := req.errs[0]; err != nil {
		return settleFailure(err, e)
	}
	req.response.void(name, req.id())
	return nil
}

// settleBatch deletes several messages or changes their visibility timeouts, for the SQS actions DeleteMessageBatch and
// ChangeMessageVisibilityBatch.
func (req *request) settleBatch(name string, do core.SettleAction) error {
	queue, err := req.consumeQueue()
	if err != nil {
		return err
	}
	if err := req.checkBatch(name); err != nil {
		return err
	}
	for i := range req.params.entries {
		r := result{index: len(req.settlements)}
		s, err := settlement(&req.params.entries[i], do)
		if err != nil {
			r.failure = asFailure(err)
		} else {
			req.settlements = append(req.settlements, s)
		}
		req.results = append(req.results, r)
	}
	if err := req.settle(queue); err != nil {
		return err
	}
	for i := range req.results {
		r := &req.results[i]
		if r.failure == nil && req.errs[r.index] != nil {
			r.failure = settleFailure(req.errs[r.index], &req.params.entries[i])
		}
	}
	req.writeBatch(name, func(*result) {})
	return nil
}

// settle applies req.settlements, and puts their results in req.errs. A visibility timeout of 0 counts as a rejection.
func (req *request) settle(queue string) (err error) {
	if req.errs, err = req.client.messages.Settle(uncancelable(), queue, req.settlements, req.errs[:0]); err != nil {
		return err
	}
	for i := range req.settlements {
		if s := &req.settlements[i]; req.errs[i] == nil && s.Delay == 0 {
			req.traffic.Settled(s.Action == core.SettleDelete, 1)
		}
	}
	return nil
}

// settlement validates a request entry and converts it to a core.Settlement.
func settlement(e *entry, do core.SettleAction) (core.Settlement, error) {
	s := core.Settlement{Handle: e.handle.view(), Action: do}
	s.AllowDuplicate()
	if do == core.SettleExtend {
		switch v := e.visibility; {
		case !v.isSet():
			return s, missing("VisibilityTimeout")
		case v.n < 0 || v.n > maxVisibility:
			return s, invalidVisibility(v)
		}
		s.Delay = time.Duration(e.visibility.n) * time.Second
	}
	if len(e.handle) == 0 || len(e.handle) > maxReceiptHandle {
		return s, settleFailure(core.ErrBadReceipt, e)
	}
	return s, nil
}
