package core_test

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
)

func TestPrivateRecordsAreDurableAndHiddenFromClients(t *testing.T) {
	n := &node{t: t, fs: vfs.NewCrashableMem(), tune: func(o *core.Options) { o.AsyncCommit = true }}
	n.open()
	defer n.close()
	must(t, n.engine.PrivateRecords().Write(map[string][]byte{"user/ann": []byte("hash")}))
	n.crash()

	stored := map[string]string{}
	must(t, n.engine.PrivateRecords().Scan(func(name string, value []byte) error {
		stored[name] = string(value)
		return nil
	}))
	if len(stored) != 1 || stored["user/ann"] != "hash" {
		t.Errorf("the private records are %q, want only the hash of user/ann", stored)
	}
	client := n.engine.Client(core.Principal{Broker: true})
	must(t, client.Records(t.Context(), "", "", func(name string, _ []byte) bool {
		t.Errorf("a client can read the record %q", name)
		return true
	}))
}
