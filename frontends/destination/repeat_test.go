package destination_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	gostomp "github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/destination"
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
				if period != "0" && kind == "temp-queue" {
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

func TestRepetitionsWithoutAScheduleAreStoredTogetherOrNotAtAll(t *testing.T) {
	s := newShards(t, 2)
	s.declare("remote", 1)
	s.declare("spread", 0, 1)
	small := settings.DefaultQueueConfig(settings.KindStandard)
	small.MaxMessages = 10
	_, _, err := s.Client(0).Declare(t.Context(), "small", small)
	must(t, err)
	small.Shards.List = []int{1}
	_, _, err = s.Client(0).Declare(t.Context(), "small-remote", small)
	must(t, err)
	c := s.jms(0, wire.ConnectionInfo{})
	const day = 24 * 3600_000
	for _, test := range []struct {
		queue, refusal string
		period, stored int64
	}{
		{queue: "remote", period: day, stored: 11},
		{queue: "spread", period: day, stored: 11},
		{queue: "small-remote", refusal: "full"},
		{queue: "small", period: 40 * day}, // a schedule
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

func (s *shards) wantSchedules(want int) {
	s.t.Helper()
	operator := s.Shard(0).Engine.Client(core.Principal{Broker: true, Operator: true})
	if all, err := operator.Schedules(s.t.Context()); len(all) != want || err != nil {
		s.t.Fatalf("there are %d schedules (%v), want %d", len(all), err, want)
	}
}

func TestScheduleRunsUntilItsJobIsRemoved(t *testing.T) {
	s := newShards(t, 2)
	c := s.jms(0, wire.ConnectionInfo{FaultTolerant: true}) // its sends pass through the router
	q, management := openwiretest.Queue("q"), openwiretest.Topic("ActiveMQ.Scheduler.Management")
	c.consume(q, "")
	must(t, c.Request(c.message(openwiretest.Queue("q,other"), "m", "AMQ_SCHEDULED_REPEAT:-1", "AMQ_SCHEDULED_PERIOD:5")))
	must(t, c.Request(c.message(q, "m", "AMQ_SCHEDULED_CRON:0 0 1 1 *", "AMQ_SCHEDULED_DELAY:0", "AMQ_SCHEDULED_REPEAT:0")))
	jobs := map[any]bool{}
	for range 12 {
		properties, err := wire.DecodeMap(c.expect("m").Message.Properties)
		must(t, err)
		for _, p := range properties {
			if p.Name == "scheduledJobId" {
				jobs[p.Value] = true
			}
		}
	}
	if len(jobs) != 1 {
		t.Fatalf("the job IDs are %v, want one", jobs)
	}
	must(t, c.Request(c.message(q, "forwarded", "AMQ_SCHEDULED_CRON:0 0 1 1 *", "scheduledJobId:1")))
	s.wantSchedules(3)
	for job := range jobs {
		for range 2 {
			must(t, c.Request(c.message(management, "", "AMQ_SCHEDULER_ACTION:REMOVE", fmt.Sprint("scheduledJobId:", job))))
			s.wantSchedules(1)
		}
	}
	must(t, c.Request(c.message(management, "", "AMQ_SCHEDULER_ACTION:REMOVEALL")))
	s.wantSchedules(0)
}

func TestTransactionStoresASchedule(t *testing.T) {
	s := newShards(t, 1)
	conn, c := s.stomp(0, ""), s.jms(0, wire.ConnectionInfo{})
	const cron = "AMQ_SCHEDULED_CRON:0 0 1 1 *"
	for _, commit := range []bool{false, true} {
		tx := conn.Begin()
		must(t, tx.Send("/queue/a", "", nil, append(stompHeaders([]string{cron}), gostomp.SendOpt.Receipt)...))
		m := c.message(openwiretest.Queue("b"), "m", cron)
		m.TransactionID = wire.TransactionID{ConnectionID: c.Producer.ConnectionID, Value: 1}
		must(t, c.Request(&wire.TransactionInfo{TransactionID: m.TransactionID, Operation: wire.TxBegin}))
		must(t, c.Request(m))
		s.wantSchedules(0)
		end, op := tx.AbortWithReceipt, wire.TxRollback
		if commit {
			end, op = tx.CommitWithReceipt, wire.TxCommitOnePhase
		}
		must(t, end())
		must(t, c.Request(&wire.TransactionInfo{TransactionID: m.TransactionID, Operation: op}))
	}
	s.wantSchedules(2)

	// As in ActiveMQ, a removal does not wait for the commit.
	headers := append(stompHeaders([]string{"AMQ_SCHEDULER_ACTION:REMOVEALL"}), gostomp.SendOpt.Receipt)
	must(t, conn.Begin().Send("/topic/ActiveMQ.Scheduler.Management", "", nil, headers...))
	s.wantSchedules(0)
}

func TestFewRepetitionsWorkWhereSchedulesDoNot(t *testing.T) {
	s := newShards(t, 2)
	const reserved = "$history/old" // only v0.1.0 allowed this name, which keeps the store from being upgraded
	owner := s.Shard(0).Engine.Client(core.Principal{OwnedPrefixes: []string{reserved}})
	_, _, err := owner.Declare(t.Context(), reserved, settings.QueueConfig{})
	must(t, err)
	for shard, refusal := range []string{reserved, "shard 0"} {
		c, q := s.jms(shard, wire.ConnectionInfo{}), openwiretest.Queue(fmt.Sprint("q", shard))
		c.consume(q, "")
		wantText(t, c.Request(c.message(q, "m", "AMQ_SCHEDULED_REPEAT:11", "AMQ_SCHEDULED_PERIOD:5")), refusal)
		must(t, c.Request(c.message(q, "m", "AMQ_SCHEDULED_REPEAT:1", "AMQ_SCHEDULED_PERIOD:5")))
		c.expect("m")
		c.expect("m")
	}
}

func TestInvalidRepeatErrorsNameTheValue(t *testing.T) {
	for _, c := range []struct {
		name  string
		value any
		want  string
	}{
		{"AMQ_SCHEDULED_REPEAT", "abc", `got "abc"`},
		{"AMQ_SCHEDULED_PERIOD", "1s", `got "1s"`},
		{"AMQ_SCHEDULED_PERIOD", int64(-5), "got -5"},
		{"AMQ_SCHEDULED_PERIOD", true, "got another type"},
	} {
		err := new(destination.Repeat).Set(c.name, c.value)
		if !errors.Is(err, core.ErrInvalidArgument) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s of %v returned %v, want an error with %s", c.name, c.value, err, c.want)
		}
	}
}
