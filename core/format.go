package core

import (
	"fmt"
	"sync/atomic"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
)

// formatRecord names the record that says that the store may hold data of format 8: histories, delivery rates and schedules.
const formatRecord = "format"

// formatGate keeps such data out of the store until every node can read it.
type formatGate struct {
	checkUpgraded func() error // Options.CheckUpgraded; may be nil
	raised        atomic.Bool
}

func (g *formatGate) load(store change.Index) error {
	value, err := store.Record(formatRecord)
	g.raised.Store(value != nil)
	return err
}

// RequireFormat must succeed before anything is stored that needs format 8. It fails with ErrUpgradePending while a node
// may run an earlier version. The caller may hold queue locks.
func (e *Engine) RequireFormat() error {
	g := &e.format
	if g.raised.Load() {
		return nil
	}
	if g.checkUpgraded != nil {
		if err := g.checkUpgraded(); err != nil {
			return fmt.Errorf("%w: %w", ErrUpgradePending, err)
		}
	}
	// Under format 7, a client could give its queue a name that would now be taken for a history.
	var taken string
	err := e.store.Names(settings.HistoryPrefix, "", func(name string, _ QID) bool {
		taken = name
		return false
	})
	if err != nil {
		return err
	}
	if taken != "" && !g.raised.Load() {
		return fmt.Errorf("%w: the name of the queue %q is now reserved; move its messages and delete it",
			ErrUpgradePending, taken)
	}
	if _, err := e.seq.Write(change.Edit{Kind: change.EditPutRecord, Key: []byte(formatRecord), Value: []byte{1, 8}}); err != nil {
		return err
	}
	g.raised.Store(true)
	return nil
}
