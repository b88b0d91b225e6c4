package destination_test

import (
	"strings"
	"testing"
	"time"

	gostomp "github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/destination"
)

func largeBody(text string) string { return strings.Repeat(text, 100<<10) }

func (c *client) retain(topic, body string) {
	p := core.TopicPublish{Topic: topic, Messages: []core.Message{{Body: []byte(body)}}, Retain: true}
	_, err := c.conn.Client.PublishTopic(c.conn.Context(), p, nil)
	must(c.node.t, err)
}

// holdCopies makes the anonymous user's large retained messages wait.
func (c *client) holdCopies() (release func()) {
	add := func(n int) {
		for range 5 { // eighths of the test host's pool
			c.conn.Account.Charge(budget.Replay, n)
		}
	}
	c.conn.Account.SetUser("")
	add(512 << 20)
	return func() { add(-512 << 20) }
}

func TestRetainedMessagesWaitWithoutBlockingTheConnection(t *testing.T) {
	c := newNode(t).connect("", "id")
	c.retain("news/a", largeBody("a"))
	c.retain("news/b", "small")
	c.holdCopies()
	waiting := c.subscribe(topic("news.*"), destination.SubscribeOptions{})
	c.expect(waiting, "small")
	must(t, waiting.Close())
	c.expect(c.subscribe(topic("news.a"), destination.SubscribeOptions{Durable: "d"}), largeBody("a"))
	c.expect(c.subscribe(topic("news.a"), destination.SubscribeOptions{}))
	c.hangUp()
}

func TestLateRetainedMessageNeverFollowsANewerOne(t *testing.T) {
	n := newNode(t)
	c := n.connect("", "")
	for _, name := range []string{"a", "b", "c"} {
		c.retain("news/"+name, largeBody(name))
	}
	c.retain("news/d", "small")
	release := c.holdCopies()
	conn := n.dialSTOMP("reader")
	s, err := conn.Subscribe("/topic/news.*", gostomp.AckClientIndividual, gostomp.SubscribeOpt.Header("prefetch-count", "1"))
	must(t, err)
	next := func(body string) *gostomp.Message {
		t.Helper()
		m, err := s.Read()
		must(t, err)
		if string(m.Body) != body {
			t.Fatalf("got %.20q, want %.20q", m.Body, body)
		}
		return m
	}
	first := next("small")
	must(t, c.send(topic("news.a"), "live"))
	c.retain("news/b", "replaced")
	release()

	// The copies of a and c join the queue before the consumer has seen the live messages.
	for buffer := destination.TemporaryPrefix + conn.Session() + "/1"; ; time.Sleep(time.Millisecond) {
		stats, err := c.conn.Client.Stats(t.Context(), buffer)
		must(t, err)
		if stats.Messages >= 5 {
			break
		}
	}
	must(t, conn.Ack(first))
	for _, body := range []string{"live", "replaced", largeBody("c")} {
		must(t, conn.Ack(next(body)))
	}
}
