package core

import (
	"fmt"
	"sync/atomic"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
)

// formatRecord names the record that says that the store may hold data of format 8: histories, delivery rates and schedules.
const formatRecord = "format"

const (
	formatRecordVersion = 1
	raisedFormat        = 8
)

// formatGate raises the format before the store gets such data.
type formatGate struct {
	raised atomic.Bool
}

func (g *formatGate) load(store change.Index) error {
	value, err := store.Record(formatRecord)
	g.raised.Store(value != nil)
	return err
}

// check returns an error if the format has not been raised, and cannot be raised now.
func (g *formatGate) check(store change.Index) error {
	if g.raised.Load() {
		return nil
	}
	// Under format 7, a client could give its queue a name that would now be taken for a history.
	var taken string
	err := store.Names(settings.HistoryPrefix, "", func(name string, _ QID) bool {
		taken = name
		return false
	})
	if err == nil && taken != "" && !g.raised.Load() {
		return fmt.Errorf("%w: the name of the queue %q is now reserved; move its messages and delete it",
			ErrUpgradePending, taken)
	}
	return err
}

// raise passes the edits that raise the format to write, unless that has been done.
func (g *formatGate) raise(store change.Index, write func([]change.Edit) error) error {
	if err := g.check(store); err != nil || g.raised.Load() {
		return err
	}
	err := write([]change.Edit{
		{Kind: change.EditRaiseFormat, Ref: change.Ref{Seq: raisedFormat}},
		{Kind: change.EditPutRecord, Key: []byte(formatRecord), Value: []byte{formatRecordVersion, raisedFormat}},
	})
	if err == nil {
		g.raised.Store(true)
	}
	return err
}

// RequireFormat must succeed before anything is stored that needs format 8. It fails with ErrUpgradePending while an old
// queue has the name of a history. Once it has succeeded, v0.1.0 refuses the store. The caller may hold queue locks.
func (e *Engine) RequireFormat() error {
	return e.format.raise(e.store, func(edits []change.Edit) error {
		_, err := e.seq.Write(edits...) // later changes cannot become durable before this one
		return err
	})
}

// CheckFormat returns the error that RequireFormat would return, but changes nothing.
func (e *Engine) CheckFormat() error { return e.format.check(e.store) }

// RequireFormatOf is like Engine.RequireFormat, until an engine is opened with the same options.
func RequireFormatOf(o Options) error {
	var g formatGate
	if err := g.load(o.Store); err != nil {
		return err
	}
	return g.raise(o.Store, func(edits []change.Edit) error {
		return commitNow(o.Committer, &change.Change{Time: o.Boot.LastTime, Edits: edits})
	})
}
