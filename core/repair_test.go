package core_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/repair"
	"github.com/leasemq/broker/storage"
)

func TestQueueThatLostItsSettingsGetsNoRetentionPeriod(t *testing.T) {
	n := &node{t: t, fs: vfs.NewMem()}
	n.open()
	defer n.close()
	declareAll(t, n, "q")
	_, err := n.client.Publish(t.Context(), "q", numbered(0, 1), nil)
	must(t, err)
	q, err := n.client.Queue(t.Context(), "q")
	must(t, errors.Join(err, n.engine.Close()))

	store := &storage.Salvage{DB: n.db}
	must(t, store.Commit([]change.Edit{{Kind: change.EditDropQueue, Ref: change.Ref{QID: q.QID}}}))
	repaired, err := repair.Repair(store)
	must(t, errors.Join(err, n.db.Close()))
	n.open()
	if len(repaired) != 1 || !repaired[0].SettingsLost {
		t.Fatalf("Repair returned %+v, want one queue that lost its settings", repaired)
	}

	q, err = n.client.Queue(t.Context(), "q")
	must(t, err)
	if c := q.Config; c.Retention != 0 || !slices.Contains(c.Explicit, "retention") {
		t.Errorf("the retention is %v and the explicit settings are %q, want none, whatever a policy says", c.Retention, c.Explicit)
	}
	if d := q.Config.Defaults; d == nil || d.Retention != 0 {
		t.Errorf("the defaults are %+v, so unsetting the retention would make messages expire", d)
	}
}
