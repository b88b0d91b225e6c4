package bridge_test

import (
	"fmt"
	"math"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/bridge"
)

func smallBodies(o *core.Options) { o.BodyBytes = 1 << 20 }

// refuses sends a poison message and a valid one, and returns the first from the dead-letter queue.
func (p *pair) refuses(m core.Message, cause string) core.Peeked {
	t := p.local.t
	t.Helper()
	p.source.send(p.from, m, core.Message{Body: []byte("next")})
	p.local.awaitCounts(bridge.Counts{Forwarded: 1, Poison: 1})
	p.target.expect("q", "next")
	p.drained()
	letter := p.local.expect(dlq, string(m.Body))[0]
	if got := string(letter.FailureCause()); !strings.Contains(got, cause) || !strings.Contains(got, "bridge link "+p.far.name+"/l0") {
		t.Errorf("cause = %q, want the link's name and %q", got, cause)
	}
	if s := p.local.links()[0]; s.State == bridge.StateBlocked || !strings.Contains(s.LastError, cause) || p.local.metric("poison_messages_total") != 1 {
		t.Errorf("status = %+v", s)
	}
	return letter
}

func TestMessageAboveTheRemotesLimitIsPoison(t *testing.T) {
	each(t, routes("out"), func(t *testing.T, r route) {
		p := newPair(t, r, smallBodies)
		p.start()
		p.refuses(core.Message{Body: []byte(strings.Repeat("x", 1<<20+100))}, "")
	})
}

func TestMessageAboveTheQueuesLimitIsPoisonAndCanBeRedriven(t *testing.T) {
	each(t, queueRoutes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.target.configure("q", func(c *settings.QueueConfig) { c.MaxMessageBytes = 1024 })
		p.start()
		large := strings.Repeat("x", 2000)
		p.refuses(core.Message{Body: []byte(large)}, "1024")
		p.target.configure("q", func(c *settings.QueueConfig) { c.MaxMessageBytes = 1 << 20 })
		_, err := p.local.client.StartMove(t.Context(), core.MoveOptions{Source: dlq})
		check(t, err)
		p.target.expect("q", "next", large)
		p.local.expect(dlq)
	})
}

func TestIncomingMessageThatCannotBeStoredDoesNotStopTheLink(t *testing.T) {
	each(t, routes("amqp_in", "mqtt_in"), func(t *testing.T, r route) {
		p := newPair(t, r, smallBodies)
		p.start()
		large := strings.Repeat("x", 1<<20+100)
		p.source.send(p.from, texts(large, "next")...)
		p.target.expect("q", "next")
		if s := p.local.links()[0]; !strings.Contains(s.LastError, "1048576") {
			t.Errorf("status = %+v, want the limit in its error", s)
		}
		if r.protocol == "amqp" {
			p.source.expect("q", large)
		} else if !strings.HasSuffix(p.target.joinParts(), large) {
			t.Error("the dead letters do not hold the body")
		}
	})
}

func TestMessageThatAnInterceptorRejectsIsPoison(t *testing.T) {
	each(t, routes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.start()
		letter := p.refuses(core.Message{Body: []byte("not for target")}, "message rejected")
		// A plugin's words may quote the message, so only the dead letter has them.
		cause, shown := string(letter.FailureCause()), p.local.links()[0].LastError
		if !strings.Contains(cause, "censored") || strings.Contains(shown, "censored") {
			t.Errorf("got the cause %q and the status %q, want the plugin's reason only in the cause", cause, shown)
		}
	})
}

func TestUnconvertibleMessageIsPoison(t *testing.T) {
	each(t, []string{"attributes", "response topic", "MQTT topic", "no topic"}, func(t *testing.T, cause string) {
		r, m := route{"sqs", "out", false}, core.Message{Body: []byte("m")}
		if strings.HasSuffix(cause, "topic") {
			r = route{"mqtt", "out", true}
		}
		p := newPair(t, r)
		p.start()
		switch cause {
		case "response topic":
			m.Attributes = []core.Attribute{property(message.PropertyReplyTo, "r/#")}
		case "attributes":
			for i := range 11 {
				m.Attributes = append(m.Attributes, attribute(fmt.Sprint("a", i), "v"))
			}
		case "MQTT topic":
			p.from = "t/\uffff"
		case "no topic":
			p.from = p.waiting()
		}
		p.source.send(p.from, m)
		p.source.send(map[bool]string{false: "q", true: "t/a"}[r.topic], texts("next")...)
		p.target.expect("q", "next")
		if got := p.local.expect(dlq, string(m.Body))[0].FailureCause(); !strings.Contains(string(got), cause) {
			t.Errorf("cause = %q", got)
		}
	})
}

func TestPoisonMessagePrefersItsQueuesDeadLetterQueue(t *testing.T) {
	p := newPair(t, route{"amqp", "out", false})
	p.deadLetterAtOnce()
	p.source.send("q", texts("not for target")...)
	p.start()
	p.source.expect("dead", "not for target")
}

// deadLetterAtOnce makes the source move a message to the queue "dead" after its first failed delivery.
func (p *pair) deadLetterAtOnce() {
	p.source.declare("dead")
	if !p.topic || p.direction == "out" {
		p.source.configure(p.waiting(), func(c *settings.QueueConfig) {
			c.Redelivery = settings.Redelivery{DeadLetterQueue: "dead", MaxReceives: 1}
		})
	}
}

// reports waits until the link's status, metrics and findings show a problem.
func (p *pair) reports(state, text string) {
	t := p.local.t
	t.Helper()
	s := p.local.awaitState(state, text)
	if s.LastError == "" || s.LastErrorAt.IsZero() || strings.Contains(fmt.Sprint(s), string(p.settings.Password)) {
		t.Errorf("status = %+v", s)
	}
	p.local.await("the state in the metrics", func() bool {
		return p.local.metric("link_state", state) == 1 && p.local.metric("link_state", bridge.StateIdle) == 0
	})
	if p.topic && p.direction == "in" { // the link has no local queue
		return
	}
	p.local.await("a finding", func() bool {
		findings := p.local.plugin.ExplainQueue(p.waiting())
		return len(findings) == 1 && findings[0].Code == "bridge_"+state && strings.Contains(findings[0].Text, text)
	})
	if findings := p.local.plugin.ExplainQueue("other"); findings != nil {
		t.Errorf("findings for another queue = %+v", findings)
	}
}

// recovers waits until n messages have crossed, and checks that none was dead-lettered.
func (p *pair) recovers(n int) {
	p.local.t.Helper()
	p.target.holds("q", n)
	p.drained()
	p.source.expect("dead")
	p.local.expect(dlq)
	p.local.await("the link to recover", func() bool {
		state := p.local.links()[0].State
		return state == bridge.StateIdle || state == bridge.StateForwarding
	})
	if findings := p.local.plugin.ExplainQueue(p.waiting()); findings != nil {
		p.local.t.Errorf("findings = %+v", findings)
	}
}

func TestFullQueueDeadLettersNothing(t *testing.T) {
	each(t, routes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.target.configure("q", func(c *settings.QueueConfig) { c.MaxMessages = 1 })
		p.target.send("q", texts("0")...)
		p.start()
		p.deadLetterAtOnce()
		p.source.send(p.from, texts("1", "2", "3")...)
		p.reports(bridge.StateBlocked, "")
		if r.direction == "out" && p.local.metric("backlog_messages") != 3 {
			t.Errorf("backlog = %v, want 3", p.local.metric("backlog_messages"))
		}
		p.target.configure("q", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
		p.recovers(4)
	})
}

func TestWrongPasswordDeadLettersNothing(t *testing.T) {
	each(t, routes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.start()
		p.local.stop()
		p.deadLetterAtOnce()
		p.source.send(p.from, texts("m")...)
		p.settings.Password = "hunter2"
		p.start()
		if r.protocol == "sqs" { // it has no connection
			p.reports(bridge.StateBlocked, "Signature")
		} else {
			p.reports(bridge.StateDisconnected, `refused the login of user "ann"`)
		}
		p.local.stop()
		p.settings.Password = "secret"
		p.start()
		p.recovers(1)
	})
}

func TestRevokedPermissionDeadLettersNothing(t *testing.T) {
	each(t, routes("amqp_out", "amqp_in", "sqs", "mqtt_out"), func(t *testing.T, r route) {
		const all = "user ann\nqueue all q\ntopic readwrite #"
		p := newPair(t, r)
		p.far.allow(all)
		p.start()
		p.deadLetterAtOnce()
		p.source.send(p.from, texts("1")...)
		p.recovers(1)
		p.far.allow("user ann\nqueue all other")
		p.source.send(p.from, texts("2", "3")...)
		p.reports(bridge.StateBlocked, "")
		p.far.allow(all)
		p.recovers(3)
	})
}

func TestMessageThatStaysForbiddenOnANewLinkIsPoison(t *testing.T) {
	t.Parallel()
	s := newSite(t, "local")
	s.declare("q")
	s.send("q", texts("forbidden", "next")...)
	s.connect(remoteAt("remote", "amqp", serve(t, func(c net.Conn) { greet(c, "amqp", math.MaxInt) }), bridge.Link{Direction: "out", Queue: "q"}))
	if cause := s.expect(dlq, "forbidden")[0].FailureCause(); !strings.Contains(string(cause), "unauthorized-access") {
		t.Errorf("cause = %q", cause)
	}
	s.awaitCounts(bridge.Counts{Forwarded: 1, Poison: 1})
}

func TestSilentRemoteDeadLettersNothing(t *testing.T) {
	if os.Getenv("LEASEMQ_CONFORMANCE") != "1" {
		t.Skip("waits for timeouts; set LEASEMQ_CONFORMANCE=1")
	}
	each(t, routes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		network := p.interpose()
		p.start()
		if r.String() == "sqs_in" { // SQS counts a receive whose response is lost
			p.source.declare("dead")
		} else {
			p.deadLetterAtOnce()
		}
		p.source.send(p.from, texts("1")...)
		p.recovers(1)
		network.silent.Store(true)
		p.source.send(p.from, texts("2")...)
		if r.direction == "out" {
			p.reports(bridge.StateBlocked, "has not confirmed")
		}
		if r.protocol == "sqs" {
			p.reports(bridge.StateBlocked, "operation error SQS")
		} else {
			p.reports(bridge.StateDisconnected, "")
		}
		network.silent.Store(false)
		network.cut()
		network.down.Store(false)
		p.recovers(2)
	})
}
