package stomp

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

func TestTransactionalAckTakesEffectOrFails(t *testing.T) {
	// Each step is a command with its headers. The transactions t and other are open, and M is a delivery's ack ID.
	for name, tc := range map[string]struct {
		steps   string
		commits bool
	}{
		"within the grace period":     {"UNSUBSCRIBE id in; ACK id M transaction t; wait", true},
		"repeated":                    {"ACK id M transaction t; ACK id M transaction t", true},
		"after an abort":              {"ACK id M transaction other; ABORT transaction other; ACK id M transaction t", true},
		"after the grace period":      {"UNSUBSCRIBE id in; wait; ACK id M transaction t", false},
		"NACK after the grace period": {"UNSUBSCRIBE id in; wait; NACK id M requeue false transaction t", false},
		"after a NACK":                {"NACK id M; ACK id M transaction t", false},
		"in two transactions":         {"ACK id M transaction other; ACK id M transaction t", false},
		"changed":                     {"ACK id M transaction t; NACK id M transaction t", false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &fixture{t: t, engine: newEngine(t)}
				w.start()
				defer w.stop()
				p, err := connectPeer(w.ln.Dial(t))
				if err != nil {
					t.Fatal(err)
				}
				defer p.HangUp()
				if err := p.Send("in", []byte("m")); err != nil {
					t.Fatal(err)
				}
				m, ok, err := p.Receive("in", time.Minute)
				if !ok {
					t.Fatalf("no message arrived: %v", err)
				}
				steps := "BEGIN transaction t; BEGIN transaction other; " + tc.steps + "; COMMIT transaction t"
				for step := range strings.SplitSeq(strings.ReplaceAll(steps, "id M", "id "+m.Token), "; ") {
					if words := strings.Fields(step); step == "wait" {
						time.Sleep(2 * unsubscribeGrace)
					} else if err == nil {
						err = p.do(&frame.Frame{Command: words[0], Headers: headers(words[1:]...)})
					}
				}
				if (err == nil) != tc.commits || err != nil && !strings.Contains(err.Error(), "Message not found") {
					t.Errorf("got the error %v; want a commit: %t", err, tc.commits)
				}
				stats, err := w.engine.Client(core.Principal{Broker: true}).Stats(t.Context(), "in")
				if err != nil || (stats.Messages == 0) != tc.commits {
					t.Errorf("the queue holds %d messages (%v)", stats.Messages, err)
				}
			})
		})
	}
}

func TestAbortedAcksCountAsFailingDeliveries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, engine: newEngine(t)}
		w.start()
		defer w.stop()
		p, err := connectPeer(w.ln.Dial(t))
		if err != nil {
			t.Fatal(err)
		}
		defer p.HangUp()
		if err := p.Send("in", []byte("m")); err != nil {
			t.Fatal(err)
		}
		m, ok, err := p.Receive("in", time.Minute)
		if !ok {
			t.Fatalf("no message arrived: %v", err)
		}
		for _, end := range []string{"ABORT", "ABORT", "ABORT", "COMMIT"} {
			for _, step := range []string{"BEGIN", "ACK id " + m.Token, end} {
				words := strings.Fields(step + " transaction t")
				if err := p.do(&frame.Frame{Command: words[0], Headers: headers(words[1:]...)}); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(time.Second)
		}
		facts, err := w.engine.Explain("in")
		if f := facts.Flow.Failures; err != nil || f.Rejected != 3 || f.Acknowledged != 1 {
			t.Errorf("got %+v (%v), want 3 rejected and 1 acknowledged", f, err)
		}
	})
}
