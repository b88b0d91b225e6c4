package sqs

import (
	"errors"
	"fmt"
	"testing"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

func TestDueTimeDoesNotMakeARunPoison(t *testing.T) {
	for _, others := range []int{maxAttributes - 1, maxAttributes, maxAttributes + 1} {
		m := message.Message{Body: []byte("run"), Origin: message.OriginAdmin}
		for i := range others {
			m.Attributes = append(m.Attributes, message.Attribute{Name: fmt.Sprint("a", i), Value: []byte("x")})
		}
		m.Attributes = append(m.Attributes, message.DueTime(1_800_000_000_000))
		var run driver.Outgoing
		if err := message.Decode(message.AppendRecord(nil, &m, m.ID, m.CountedBytes(), 0, 0), &run.Stored); err != nil {
			t.Fatal(err)
		}
		e, err := new(sender).convert(&run)
		if others > maxAttributes {
			if !errors.Is(err, driver.ErrPoison) {
				t.Errorf("with %d other attributes, got %v, want poison", others, err)
			}
			continue
		}
		_, hasDueTime := e.MessageAttributes[message.HeaderDueTime]
		if err != nil || len(e.MessageAttributes) != maxAttributes || hasDueTime != (others < maxAttributes) {
			t.Errorf("with %d other attributes, got %v and the error %v", others, e.MessageAttributes, err)
		}
	}
}
