package core_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// Declare and Configure accept tags and attributes of exactly settings.MaxConfigBytes and reject one byte more.
func TestConfigurationsAreBounded(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		cfg := settings.DefaultQueueConfig(settings.KindStandard)
		cfg.Tags = map[string]string{"t": ""}
		cfg.Attributes = map[string]string{"a": strings.Repeat("x", settings.MaxConfigBytes-2)}
		if _, _, err := n.client.Declare(t.Context(), "r", cfg); err != nil {
			t.Errorf("Declare with a queue configuration of exactly the maximum size (%d bytes) failed: %v", settings.MaxConfigBytes, err)
		}
		_, err := n.client.Configure(t.Context(), "r", func(c *settings.QueueConfig) error { c.Tags["t"] = "y"; return nil })
		if !errors.Is(err, core.ErrInvalidConfig) {
			t.Errorf("Configure with a queue configuration of %d bytes returned %v, want ErrInvalidConfig", settings.MaxConfigBytes+1, err)
		}
		if q, err := n.client.Queue(t.Context(), "r"); err != nil || q.Config.Tags["t"] != "" {
			t.Errorf("after a rejected Configure, the tag is %q (error %v), want it unset", q.Config.Tags["t"], err)
		}
		cfg.Tags = map[string]string{"tt": ""}
		if _, _, err := n.client.Declare(t.Context(), "s", cfg); !errors.Is(err, core.ErrInvalidConfig) {
			t.Errorf("Declare with a queue configuration of %d bytes returned %v, want ErrInvalidConfig", settings.MaxConfigBytes+1, err)
		}
		cfg = settings.DefaultQueueConfig(settings.KindStandard)
		cfg.Redelivery = settings.Redelivery{DeadLetterQueue: strings.Repeat("d", settings.MaxQueueNameBytes+1), MaxReceives: 1}
		if _, _, err := n.client.Declare(t.Context(), "s", cfg); !errors.Is(err, core.ErrInvalidConfig) {
			t.Errorf("declare with an overlong dead-letter queue name: %v, want ErrInvalidConfig", err)
		}
	})
}

// Before taking each message, a receive passes the message's size to the Grant callback. If Grant refuses, the receive
// stops and leaves the remaining messages in the queue. The receives in this test have no Owner, so they get the first
// message even if Grant refuses it.
func TestGrantBoundsAReceive(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		hundred := text(strings.Repeat("x", 100))
		publish(t, n, hundred, hundred, hundred, hundred, hundred, hundred)
		for _, c := range []struct {
			capacity int64
			want     int
		}{{0, 1}, {250, 2}, {1000, 3}} {
			left := c.capacity
			got := take(t, n, core.ReceiveOptions{Max: 10, Grant: func(bytes int64) bool {
				left -= bytes
				return left >= 0
			}})
			if len(got) != c.want {
				t.Errorf("a receive whose Grant callback allows %d bytes returned %d messages, want %d", c.capacity, len(got), c.want)
			}
		}
	})
}

// Record names and values are accepted up to their size limits and rejected beyond them.
func TestRecordsAreBounded(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		long, large := strings.Repeat("n", core.MaxRecordNameBytes), make([]byte, core.MaxRecordValueBytes)
		tx := n.client.Begin()
		for _, bad := range []error{
			tx.PutRecord("", nil), tx.DropRecord(""), tx.PutRecord(long+"n", nil), tx.DropRecord(long + "n"),
			tx.PutRecord("a", append(large, 0)),
		} {
			if !errors.Is(bad, core.ErrInvalidArgument) {
				t.Errorf("an operation on a record with an invalid name or value size returned %v, want ErrInvalidArgument", bad)
			}
		}
		if err := errors.Join(tx.PutRecord(long, large), tx.PutRecord("empty", nil)); err != nil {
			t.Fatalf("PutRecord within the size limits failed: %v", err)
		}
		for range core.MaxTxOps - 2 {
			if err := tx.DropRecord("none"); err != nil {
				t.Fatal(err)
			}
		}
		if err := tx.DropRecord("none"); !errors.Is(err, core.ErrInvalidArgument) {
			t.Errorf("adding operation number %d, one more than a transaction allows, returned %v; want ErrInvalidArgument", core.MaxTxOps+1, err)
		}
		if _, err := tx.Commit(t.Context()); err != nil {
			t.Fatal(err)
		}
		if v, err := n.client.Record(t.Context(), long); err != nil || len(v) != len(large) {
			t.Errorf("reading the largest allowed record returned %d bytes, error %v; want the whole value", len(v), err)
		}
		if v, err := n.client.Record(t.Context(), "empty"); err != nil || v == nil || len(v) != 0 {
			t.Errorf("reading an empty record returned %v, %v; want an empty, non-nil value", v, err)
		}
	})
}
