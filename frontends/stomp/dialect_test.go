package stomp

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func TestInputThatCannotTakeEffectIsRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, clients: map[string]*client{}, engine: newEngine(t)}
		defer w.stop()
		cfg := settings.DefaultQueueConfig(settings.KindStandard)
		cfg.MaxMessageBytes, cfg.MaxMessages, cfg.Overflow = 1024, 10, settings.OverflowReject
		if _, _, err := w.engine.Client(core.Principal{Broker: true}).Declare(t.Context(), "q", cfg); err != nil {
			t.Fatal(err)
		}
		// Each input describes one frame as "COMMAND destination header:value ...".
		for _, c := range []struct{ input, reason string }{
			{"SEND q a:" + strings.Repeat("x", 1024), "size limit"},
			{"SEND /temp-queue/t AMQ_SCHEDULED_PERIOD:0 AMQ_SCHEDULED_REPEAT:11", "at most 10 times"},
			{"SEND q AMQ_SCHEDULED_CRON:daily", `cron expression "daily"`},
			{"SEND q AMQ_SCHEDULED_CRON:daily AMQ_SCHEDULED_DELAY:5", "together with a delay"},
			{"SEND q transformation:jms-map-json", "never converted"},
			{"SEND q destination-type:MULTICAST", "must be ANYCAST"},
			{"SEND q retain:remove", "only topics"},
			{"SEND /topic/t,/queue/q _AMQ_DUPL_ID:1", "only FIFO"},
			{"SEND q x-message-ttl:5", "existing queue"},
			{"SEND q x-overflow:drop-head", "existing queue"},
			{"SEND q.fifo JMSXGroupID:g x-delay:5", "cannot delay"},
			{"SEND q auto-delete:yes", "true or false"},
			{"SEND q persistent:no", "true or false"},
			{"SEND q JMSXGroupSeq:last", "a number"},
			{"SEND q _AMQ_LVQ_NAME:k", "last-value"},
			{"SEND /topic/t x-expires:5", "queue arguments"},
			{"SEND /topic/t,/topic/u x-message-ttl:5", "queue arguments"},
			{"SEND /temp-queue/t x-message-ttl:5", "queue arguments"},
			{"SEND /topic/a.#.*", "wildcards"},
			{"SUBSCRIBE q consumer-priority:high", "a number"},
			{"SEND new x-max-length:0", "at least 1"},
			{"SEND new x-delivery-limit:3", "x-dead-letter-exchange"},
			{"SEND /temp-queue/t x-delay:5", "cannot be delayed"},
			{"SEND /topic/t x-message-ttl:5", "use 'expiration'"},
			{"SEND /topic/t AMQ_SCHEDULER_ACTION:PAUSE", "use BROWSE, REMOVE or REMOVEALL"},
			{"SEND /topic/ActiveMQ.Scheduler.Management AMQ_SCHEDULER_ACTION:BROWSE", "reply destination"},
			{"SEND /topic/t AMQ_SCHEDULER_ACTION:REMOVEALL", "ActiveMQ.Scheduler.Management"},
			{"SEND /topic/ActiveMQ.Scheduler.Management AMQ_SCHEDULER_ACTION:REMOVE", "scheduledJobId"},
			{"SEND /topic/ActiveMQ.Scheduler.Management AMQ_SCHEDULER_ACTION:REMOVEALL ACTION_END_TIME:1", "ACTION_END_TIME"},
			{"SEND /queue/temp/a", "starts with temp/, which is reserved"},
			{"SEND " + strings.Repeat("q", 300), "must have 1-256 bytes"},
			{"SEND /topic/$SYS.a", "system topic"},
			{"SUBSCRIBE /queue/a,b", "single destination"},
			{"SUBSCRIBE /topic/a,b.#.c", "single destination"},
			{"SUBSCRIBE /topic/a,b durable:true", "single topic"},
			{"SEND ActiveMQ.Statistics.Broker", "needs a reply destination"},
			{"SUBSCRIBE ActiveMQ.Statistics.Broker", "only accepts requests"},
			{"SUBSCRIBE q x-max-priority:5", "existing queue"},
			{"SUBSCRIBE q x-queue-type:stream", "classic or quorum"},
			{"SUBSCRIBE q x-stream-offset:first", "no streams"},
			{"SUBSCRIBE q x-queue-name:other", "only to topics"},
			{"SUBSCRIBE /topic/t durable:yes", "true or false"},
			{"SUBSCRIBE /topic/t x-max-priority:5", "durable subscription"},
			{"SUBSCRIBE /temp-queue/t x-max-length:5", "queue arguments"},
		} {
			text := strings.ReplaceAll(strings.Replace(c.input, " ", " id:1 destination:", 1), " ", "\n")
			got := w.run(t, &datadriven.TestData{Cmd: "a", Input: "CONNECT\n\n^@" + text})
			if !strings.Contains(got, "ERROR") || !strings.Contains(got, c.reason) {
				t.Fatalf("%.80s: got %q, want an ERROR that contains %q", c.input, got, c.reason)
			}
		}
	})
}

func TestDurableAutoDeleteQueueHasNoDeadlineAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, clients: map[string]*client{}, engine: newEngine(t)}
		defer w.stop()
		w.run(t, &datadriven.TestData{Cmd: "a", Input: "CONNECT"})
		for durable, want := range map[string]time.Duration{"true": 0, "false": reconnectGrace} {
			queue := "durable-" + durable
			w.run(t, &datadriven.TestData{Cmd: "a", Input: "SUBSCRIBE\nauto-delete:true\ndestination:" + queue + "\ndurable:" + durable})
			q, err := w.engine.Client(core.Principal{Broker: true}).Queue(t.Context(), queue)
			if err != nil || q.Config.OrphanExpiry != want {
				t.Errorf("queue %s has OrphanExpiry = %v (error: %v), want %v", queue, q.Config.OrphanExpiry, err, want)
			}
		}
	})
}

func TestTimeToLiveStartsAfterTheDelay(t *testing.T) {
	for _, to := range []string{"/queue/q", "/topic/t"} {
		for headers, want := range map[string]string{
			"expires:946684803000\nAMQ_SCHEDULED_DELAY:4000":                                                 "expires:946684807000",
			"expires:946684803000\nAMQ_SCHEDULED_DELAY:1\nAMQ_SCHEDULED_PERIOD:4000\nAMQ_SCHEDULED_REPEAT:1": "expires:946684807001",

			"AMQ_SCHEDULED_DELAY:4000\nttl:3000": "ttl:3000",
			"x-delay:4000\nexpiration:3000":      "expiration:3000",
		} {
			synctest.Test(t, func(t *testing.T) {
				w := &fixture{t: t, clients: map[string]*client{}, engine: newEngine(t)}
				defer w.stop()
				input := "CONNECT\n\n^@SUBSCRIBE\ndestination:" + to + "\n\n^@SEND\ndestination:" + to + "\n" + headers
				w.run(t, &datadriven.TestData{Cmd: "a", Input: input})
				got := w.run(t, &datadriven.TestData{Cmd: "advance", CmdArgs: []datadriven.CmdArg{{Key: "5s"}}})
				if !strings.Contains(got, want) {
					t.Errorf("%q to %s: got %q, want a message with %s", headers, to, got, want)
				}
			})
		}
	}
}

func TestOptionsWithoutEffectAreAcceptedWithAWarning(t *testing.T) {
	for option, value := range map[string]string{"maximumRedeliveries": "5", "maximumPendingMessageLimit": "1", "noLocal": "true"} {
		synctest.Test(t, func(t *testing.T) {
			w := &fixture{t: t, clients: map[string]*client{}, engine: newEngine(t)}
			defer w.stop()
			var log strings.Builder
			w.start(func(p *Plugin) { p.host.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
			input := "CONNECT\n\n^@SUBSCRIBE\ndestination:q\nactivemq." + option + ":" + value + "\n\n^@SEND\ndestination:q"
			got := w.run(t, &datadriven.TestData{Cmd: "a", Input: input})
			if !strings.Contains(got, "MESSAGE") || strings.Count(log.String(), option) != 1 {
				t.Errorf("%s: got %q and the log %q, want a message and one warning", option, got, &log)
			}
			q, err := w.engine.Client(core.Principal{Broker: true}).Queue(t.Context(), "q")
			if err != nil || q.Config.MaxMessages != 0 {
				t.Errorf("%s limited the queue to %d messages (error: %v)", option, q.Config.MaxMessages, err)
			}
		})
	}
}

func TestOversizedTransactionNamesTheSetting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, clients: map[string]*client{}, engine: newEngine(t)}
		defer w.stop()
		got := w.run(t, &datadriven.TestData{Cmd: "a", Input: "CONNECT\n\n^@BEGIN\ntransaction:t"})
		send := "SEND\ntransaction:t\ndestination:/queue/a,/queue/b,/queue/c,/queue/d\n\n" + strings.Repeat("x", 512<<10) + "^@"
		for i := 0; i < 20 && !strings.Contains(got, "ERROR"); i++ {
			got = w.run(t, &datadriven.TestData{Cmd: "a", Input: send})
		}
		if !strings.Contains(got, "Transaction too large") || !strings.Contains(got, "max_message_size") {
			t.Errorf("got %q, want an ERROR that names max_message_size", got)
		}
	})
}

func TestCronRunsHaveTheWholeTimeToLive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, clients: map[string]*client{}, engine: newEngine(t)}
		defer w.stop()
		input := "CONNECT\n\n^@SUBSCRIBE\ndestination:q\n\n^@SEND\ndestination:q\nexpires:946684803000\n" +
			"AMQ_SCHEDULED_CRON:CRON_TZ=Asia/Kolkata 0 * * * *"
		w.run(t, &datadriven.TestData{Cmd: "a", Input: input})
		got := w.run(t, &datadriven.TestData{Cmd: "advance", CmdArgs: []datadriven.CmdArg{{Key: "2h"}}})
		for _, want := range []string{"expires:946686603000", "expires:946690203000", "scheduledJobId:ID"} {
			if !strings.Contains(got, want) || strings.Count(got, "MESSAGE") != 2 {
				t.Errorf("got %q, want two messages, and %s", got, want)
			}
		}
	})
}
