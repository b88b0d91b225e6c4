package definitions

import (
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/storage"
)

func TestEntriesAreStoredOutOfTheReachOfClients(t *testing.T) {
	db, boot, err := storage.Open(storage.Options{Dir: t.TempDir()})
	must(t, err)
	defer db.Close()
	engine, err := core.Open(core.Options{Store: db, Committer: db, Boot: boot, AsyncCommit: true})
	must(t, err)
	defer engine.Close()
	s, reopened, ann := New(Options{}), New(Options{}), Key{KindUser, "ann"}
	s.Attach(engine.PrivateRecords())
	set(t, s, ann, "hash")
	must(t, reopened.Open(t.Context(), engine.PrivateRecords()))
	if got := valueOf(reopened, ann); got != "hash" {
		t.Errorf("the stored value is %q", got)
	}
	must(t, engine.Client(core.Principal{Broker: true}).Records(t.Context(), "", "", func(name string, _ []byte) bool {
		t.Errorf("a client can read the record %q", name)
		return true
	}))
}
