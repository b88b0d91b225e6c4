package core_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Peek limits a page to MaxPeekBytes, for both ready and delayed messages.
func TestPeekLimitsPageBytes(t *testing.T) {
	tier.NoRace(t)
	const each = 1 << 20
	onNode(t, new(node), func(t *testing.T, n *node) {
		for i := range 12 {
			m := core.Message{Body: make([]byte, each)}
			if i > 7 {
				m.Delay = time.Hour
			}
			publish(t, n, m)
		}
		var pos core.PeekPos
		seen := map[core.Seq]bool{}
		for {
			got, next, err := n.client.Peek(t.Context(), "q", pos, 100)
			if err != nil {
				t.Fatal(err)
			}
			if len(got) > core.MaxPeekBytes/each {
				t.Errorf("a page has %d messages, more than fit in MaxPeekBytes", len(got))
			}
			for i := range got {
				seen[got[i].Seq] = true
			}
			if next == pos {
				break
			}
			pos = next
		}
		if len(seen) != 12 {
			t.Errorf("peek returned %d messages, want 12", len(seen))
		}
	})
}

// A receipt returned by Peek can be used to delete its message, whatever the message's state or position in the queue.
// All other messages must remain, even after a crash.
func TestPeekedMessagesCanBeDeleted(t *testing.T) {
	for _, kind := range []settings.QueueKind{settings.KindStandard, settings.KindPriority} {
		for _, crash := range []bool{false, true} {
			t.Run(fmt.Sprintf("kind=%d/crash=%t", kind, crash), func(t *testing.T) {
				onNode(t, new(node), func(t *testing.T, n *node) {
					deletePeeked(t, n, settings.DefaultQueueConfig(kind), crash)
				})
			})
		}
	}
}

func deletePeeked(t *testing.T, n *node, cfg settings.QueueConfig, crash bool) {
	const total = 3000
	if _, _, err := n.client.Declare(t.Context(), "many", cfg); err != nil {
		t.Fatal(err)
	}
	msgs := numbered(0, total)
	for i := range msgs {
		msgs[i].Priority = message.PriorityOf(uint8(i % 5))
		if i%7 == 0 {
			msgs[i].Delay = time.Second
		}
		if i%11 == 0 {
			msgs[i].Group = fmt.Sprint("g", i%4)
		}
	}
	if _, err := n.client.Publish(t.Context(), "many", msgs, nil); err != nil {
		t.Fatal(err)
	}
	receive := func(max int, visible time.Duration) []core.Delivery {
		got, err := n.client.Receive(t.Context(), "many", core.ReceiveOptions{Max: max, Visibility: visible}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return got
	}
	receive(50, 0)
	receive(50, time.Hour)
	left, deleted := map[string]bool{}, map[string]bool{}
	var settle []core.Settlement
	for pos := (core.PeekPos{}); ; {
		got, next, err := n.client.Peek(t.Context(), "many", pos, 100)
		if err != nil {
			t.Fatal(err)
		}
		for i := range got {
			if i%3 == 0 {
				settle = append(settle, core.Settlement{Receipt: got[i].Receipt, Action: core.SettleDelete})
				deleted[string(got[i].Body)] = true
			} else if !got[i].InFlight {
				left[string(got[i].Body)] = true
			}
		}
		if next == pos {
			break
		}
		pos = next
	}
	never := settle[len(settle)-1]
	never.Action, never.Delay = core.SettleExtend, time.Hour
	if errs, err := n.client.Settle(t.Context(), "many", []core.Settlement{never}, nil); err != nil || !errors.Is(errs[0], core.ErrNotInFlight) {
		t.Errorf("extending an undelivered message: %v, %v; want ErrNotInFlight", errs, err)
	}
	errs, err := n.client.Settle(t.Context(), "many", settle, nil)
	if err := errors.Join(append(errs, err)...); err != nil {
		t.Fatal(err)
	}
	if crash {
		n.crash()
	}
	if st, err := n.client.Stats(t.Context(), "many"); err != nil || st.Messages != int64(total-len(settle)) {
		t.Errorf("%d messages are left, want %d sent minus %d deleted (error %v)", st.Messages, total, len(settle), err)
	}
	time.Sleep(time.Minute) // delayed messages become due
	for got := receive(100, 30*time.Minute); len(got) > 0; got = receive(100, 30*time.Minute) {
		for i := range got {
			if deleted[string(got[i].Body)] {
				t.Errorf("deleted message %s was delivered", got[i].Body)
			}
			delete(left, string(got[i].Body))
		}
	}
	if len(left) > 0 {
		t.Errorf("%d messages are lost", len(left))
	}
}
