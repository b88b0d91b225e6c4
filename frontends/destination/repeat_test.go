package destination_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	gostomp "github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func TestRepetitionsReachEveryKindOfDestination(t *testing.T) {
	s, n := newShards(t, 1, withVirtualTopics), 0
	for kind := range strings.FieldsSeq("standard fifo priority topic durable virtual topic-to-fifo temp-queue temp-topic") {
		for _, period := range []string{"0", "20"} {
			for _, protocol := range []string{"stomp", "openwire"} {
				n++
				owner, name := s.jms(0, wire.ConnectionInfo{}), fmt.Sprint("d", n)
				to, from := s.open(owner, kind, name)
				owner.consume(from, map[string]string{"durable": name}[kind])
				headers := []string{"AMQ_SCHEDULED_REPEAT:2", "AMQ_SCHEDULED_PERIOD:" + period, "JMSXGroupID:g"}
				if strings.Contains(kind, "fifo") {
					headers = append(headers, "_AMQ_DUPL_ID:1")
				}
				t.Log(headers, "to", kind, "over", protocol)
				var err error
				if protocol == "openwire" {
					err = owner.Request(owner.message(to, "m", headers...))
				} else {
					err = s.stomp(0, "").Send(stompName(to), "", []byte("m"), append(stompHeaders(headers), gostomp.SendOpt.Receipt)...)
				}
				if period != "0" && (kind == "fifo" || kind == "temp-queue") {
					if !strings.Contains(reasonOf(err), "delay") {
						t.Fatalf("got %q, want a refusal of the delay", reasonOf(err))
					}
					continue
				}
				must(t, err)
				ids := map[string]bool{}
				for range 3 {
					d := owner.expect("m")
					must(t, owner.Ack(d))
					ids[d.Message.MessageID.String()] = true
					if strings.Contains(string(d.Message.Properties), "AMQ_SCHEDULED") {
						t.Errorf("the consumer sees the schedule: %q", d.Message.Properties)
					}
				}
				if len(ids) != 3 {
					t.Errorf("the message IDs are %v, want three different ones", ids)
				}
				must(t, owner.Request(owner.message(to, "end", "JMSXGroupID:g")))
				owner.expect("end")
				_ = owner.Close()
			}
		}
	}
}

// A client discards a message by its JMSExpiration, so a repetition must not have that of the first delivery.
func TestRepetitionExpiresLater(t *testing.T) {
	c, q := newShards(t, 1).jms(0, wire.ConnectionInfo{}), openwiretest.Queue("q")
	c.consume(q, "")
	m := c.message(q, "m", "AMQ_SCHEDULED_REPEAT:1", "AMQ_SCHEDULED_PERIOD:50")
	m.Timestamp = time.Now().UnixMilli()
	m.Expiration = m.Timestamp + time.Hour.Milliseconds()
	must(t, c.Request(m))
	const truncation = 1 // the broker's clock adds two truncated values, so it can be 1 ms behind the sender's
	for _, want := range []int64{50 - truncation, 100 - truncation} {
		if later := c.expect("m").Message.Expiration - m.Expiration; later < want {
			t.Errorf("the message expires %d ms after the sender's time, want at least %d", later, want)
		}
	}
}

func TestRepetitionsAreStoredTogetherOrNotAtAll(t *testing.T) {
	s := newShards(t, 2)
	s.declare("remote", 1)
	s.declare("spread", 0, 1)
	small := settings.DefaultQueueConfig(settings.KindStandard)
	small.MaxMessages = 10
	_, _, err := s.Client(0).Declare(t.Context(), "small", small)
	must(t, err)
	c := s.jms(0, wire.ConnectionInfo{})
	const day = 24 * 3600_000
	for _, test := range []struct {
		queue, refusal string
		period, stored int64
	}{
		{queue: "remote", period: day, stored: 11},
		{queue: "spread", period: day, stored: 11},
		{queue: "small", period: day, refusal: "full"},
		{queue: "small", period: 40 * day, refusal: "a year"},
	} {
		err := c.Request(c.message(openwiretest.Queue(test.queue), "m", "AMQ_SCHEDULED_REPEAT:10", fmt.Sprint("AMQ_SCHEDULED_PERIOD:", test.period)))
		if test.refusal == "" {
			must(t, err)
		} else {
			wantText(t, err, test.refusal)
		}
		stats, err := s.Client(0).Stats(t.Context(), test.queue)
		if err != nil || stats.Messages != test.stored {
			t.Errorf("%s holds %d messages (%v), want %d", test.queue, stats.Messages, err, test.stored)
		}
	}
}
