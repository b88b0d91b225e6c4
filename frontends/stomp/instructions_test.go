package stomp

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/datadriven"

	"github.com/leasemq/broker/core"
)

// instructions are SEND headers that take effect once. The times are four seconds after the start of the test.
var instructions = []string{
	"AMQ_SCHEDULED_DELAY:4000", "x-delay:4000", "AMQ_SCHEDULED_TIME:946684804000", "_AMQ_SCHED_DELIVERY:946684804000",
	"AMQ_SCHEDULED_PERIOD:4000", "x-max-length:10", "x-message-ttl:60000", "destination-type:ANYCAST",
}

func TestInstructionsAreNotDelivered(t *testing.T) {
	for _, header := range instructions {
		synctest.Test(t, func(t *testing.T) {
			w := &fixture{t: t, clients: map[string]*client{}, engine: newEngine(t)}
			defer w.stop()
			input := "CONNECT\n\n^@SEND\ndestination:/queue/q\ncolor:red\n" + header + "\n\n^@SUBSCRIBE\ndestination:/queue/q"
			got := w.run(t, &datadriven.TestData{Cmd: "a", Input: input})
			got += w.run(t, &datadriven.TestData{Cmd: "advance", CmdArgs: []datadriven.CmdArg{{Key: "5s"}}})
			if !strings.Contains(got, "color:red") || strings.Contains(got, header) {
				t.Errorf("got %q, want a message without %s", got, header)
			}
		})
	}
}

func TestStoredInstructionsAreNotDelivered(t *testing.T) {
	for _, test := range []struct {
		origin    core.Origin
		kind      core.AttributeKind
		name      string
		delivered bool
	}{
		// Version 0.2.0 stored these.
		{core.OriginSTOMP, core.AttributeProperty, "AMQ_SCHEDULED_DELAY", false},
		{core.OriginSTOMP, core.AttributeProperty, "AMQ_SCHEDULED_TIME", false},
		{core.OriginSTOMP, core.AttributeProperty, "_AMQ_SCHED_DELIVERY", false},
		{core.OriginSTOMP, core.AttributeProperty, "x-delay", false},
		{core.OriginSTOMP, core.AttributeUser, "x-max-length", false},
		{core.OriginSTOMP, core.AttributeUser, "destination-type", false},
		// These have no meaning in the sender's protocol.
		{core.OriginSQS, core.AttributeUser, "AMQ_SCHEDULED_DELAY", false},
		{core.OriginMQTT, core.AttributeUser, "AMQ_SCHEDULED_REPEAT", false},
		{core.OriginOpenWire, core.AttributeUser, "x-delay", false},
		{core.OriginSQS, core.AttributeUser, "auto-delete", true},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := &fixture{t: t, clients: map[string]*client{}, engine: newEngine(t)}
			defer w.stop()
			w.run(t, &datadriven.TestData{Cmd: "a", Input: "CONNECT\n\n^@SEND\ndestination:/queue/q"})
			m := core.Message{Origin: test.origin, Attributes: []core.Attribute{{Kind: test.kind, Name: test.name, Value: []byte("1")}}}
			if _, err := w.engine.Client(core.Principal{Broker: true}).Publish(t.Context(), "q", []core.Message{m}, nil); err != nil {
				t.Fatal(err)
			}
			got := w.run(t, &datadriven.TestData{Cmd: "a", Input: "SUBSCRIBE\ndestination:/queue/q"})
			if strings.Count(got, "MESSAGE") != 2 || strings.Contains(got, test.name+":1") != test.delivered {
				t.Errorf("%+v: got %q", test, got)
			}
		})
	}
}
