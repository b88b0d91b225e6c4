package postgres

import (
	"testing"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/postgres/postgrestest"
)

func TestLog(t *testing.T) {
	s := postgrestest.Start(t)
	clustertest.Conform(t, func() cluster.Log {
		l, err := Open(t.Context(), Options{URL: s.URL(), Name: "a", AckTimeout: 10 * time.Second})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		return l
	})
}
