package stomp

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// With a prefetch of 1, a NACKed message is redelivered before any later message.
func TestRedeliveryPrecedesLaterMessages(t *testing.T) {
	address, _ := listenAndServe(t)
	for _, destination := range []string{"/queue/q", "/topic/q"} {
		p, err := dialPeer(address)
		if err != nil {
			t.Fatal(err)
		}
		defer p.HangUp()
		send := func(f *frame.Frame) {
			t.Helper()
			if err := p.write(f); err != nil {
				t.Fatal(err)
			}
		}
		send(&frame.Frame{Command: frame.Subscribe, Headers: headers("id", "1", "destination", destination, "ack", "client", "prefetch-count", "1")})
		const count = 500
		for i := range count {
			send(&frame.Frame{Command: frame.Send, Headers: headers("destination", destination, "JMSXGroupID", "g"), Body: []byte(strconv.Itoa(i))})
		}
		for i := range 2 * count {
			m, err := p.read()
			if err != nil {
				t.Fatal(err)
			}
			if string(m.Body) != strconv.Itoa(i/2) {
				t.Fatalf("%s: delivery number %d has the body %s, want %d", destination, i, m.Body, i/2)
			}
			command := frame.Nack
			if i%2 == 1 {
				command = frame.Ack
			}
			send(&frame.Frame{Command: command, Headers: headers("id", m.Get("ack"))})
		}
	}
}

// An ack ID from a previous connection must not match a delivery on the current one.
func TestStaleAckIsIgnored(t *testing.T) {
	address, client := listenAndServe(t)
	hold := func(queue string) (p *peer, ack string) {
		p, err := subscribeTo(address, "id", "s", "destination", "/queue/"+queue, "ack", "client-individual")
		if err == nil {
			err = p.write(&frame.Frame{Command: frame.Send, Headers: headers("destination", "/queue/"+queue)})
		}
		if err != nil {
			t.Fatal(err)
		}
		m, err := p.read()
		if err != nil {
			t.Fatal(err)
		}
		return p, m.Get("ack")
	}
	last, old := hold("a")
	last.HangUp()
	p, _ := hold("b")
	defer p.HangUp()
	for _, command := range []string{frame.Ack, frame.Nack} {
		if err := p.do(&frame.Frame{Command: command, Headers: headers("id", old)}); err != nil {
			t.Errorf("%s with an ID from an earlier connection returned %v, want the frame to be ignored", command, err)
		}
	}
	if st, err := client.Stats(t.Context(), "b"); err != nil || st.InFlight != 1 {
		t.Errorf("queue stats = %+v, error %v; want the message still in flight", st, err)
	}
	err := p.do(&frame.Frame{Command: frame.Begin, Headers: headers("transaction", "t")})
	if err == nil {
		err = p.do(&frame.Frame{Command: frame.Ack, Headers: headers("id", old, "transaction", "t")})
	}
	if err == nil || !strings.Contains(err.Error(), "Message not found") {
		t.Errorf("a transactional ACK with an ID from an earlier connection returned %v, want a 'Message not found' error", err)
	}
}

// A cumulative ACK must succeed even if it covers more messages than the core can delete in one storage commit.
func TestLargeCumulativeAck(t *testing.T) {
	address, client := listenAndServe(t)
	const count = 2500 // more than the 1000 messages that one commit can settle
	if _, _, err := client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Publish(t.Context(), "q", make([]core.Message, count), nil); err != nil {
		t.Fatal(err)
	}
	p, err := subscribeTo(address, "id", "s", "destination", "/queue/q", "ack", "client", "prefetch-count", strconv.Itoa(count))
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	var last *frame.Frame
	for range count {
		if last, err = p.read(); err != nil {
			t.Fatal(err)
		}
	}
	if err := p.do(&frame.Frame{Command: frame.Ack, Headers: headers("id", last.Get("ack"))}); err != nil {
		t.Fatal(err)
	}
	if st, err := client.Stats(t.Context(), "q"); err != nil || st.Messages != 0 || st.InFlight != 0 {
		t.Errorf("queue stats = %+v, error %v; want an empty queue", st, err)
	}
}

// A client prefetches ten messages and repeatedly crashes on the third. Only that message is dead-lettered.
func TestOnlyPoisonMessageIsDeadLettered(t *testing.T) {
	address, client := listenAndServe(t)
	config := settings.DefaultQueueConfig(settings.KindStandard)
	if _, _, err := client.Declare(t.Context(), "dead", config); err != nil {
		t.Fatal(err)
	}
	const receives = 3
	config.Redelivery = settings.Redelivery{MaxReceives: receives, DeadLetterQueue: "dead"}
	if _, _, err := client.Declare(t.Context(), "q", config); err != nil {
		t.Fatal(err)
	}
	msgs := make([]core.Message, 10)
	for i := range msgs {
		msgs[i].Body = []byte(strconv.Itoa(i))
	}
	if _, err := client.Publish(t.Context(), "q", msgs, nil); err != nil {
		t.Fatal(err)
	}
	for range receives + 1 {
		p, err := subscribeTo(address, "id", "s", "destination", "/queue/q", "ack", "client-individual")
		if err != nil {
			t.Fatal(err)
		}
		for {
			m, err := p.read()
			if err != nil {
				t.Fatal(err)
			}
			if string(m.Body) == "9" {
				break
			}
			if string(m.Body) < "2" {
				if err := p.write(&frame.Frame{Command: frame.Ack, Headers: headers("id", m.Get("ack"))}); err != nil {
					t.Fatal(err)
				}
			}
		}
		p.HangUp()
	}
	for queue, want := range map[string]int64{"dead": 1, "q": 7} {
		if st, err := client.Stats(t.Context(), queue); err != nil || st.Messages != want {
			t.Errorf("stats of queue %s = %+v, error %v; want %d messages", queue, st, err, want)
		}
	}
}

// A consumer can still acknowledge or reject a message that an operator has deleted, and gets its prefetch slot back.
func TestSettlingAMessageThatAnOperatorDeleted(t *testing.T) {
	address, client := listenAndServe(t)
	p, err := subscribeTo(address, "id", "s", "destination", "/queue/q", "ack", "client-individual", "prefetch-count", "1")
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	send := func(command string, pairs ...string) {
		t.Helper()
		if err := p.write(&frame.Frame{Command: command, Headers: headers(pairs...)}); err != nil {
			t.Fatal(err)
		}
	}
	for i, command := range []string{frame.Ack, frame.Nack, frame.Ack, frame.Nack, frame.Ack} {
		send(frame.Send, "destination", "/queue/q", "JMSXGroupID", "g")
		m, err := p.read()
		if err != nil || m.Command != frame.Message {
			t.Fatalf("delivery %d: got %v, %v", i, m, err)
		}
		o := core.MoveOptions{Source: "q", Delete: true, Filter: inspect.Filter{IDs: []string{m.Get("message-id")}}}
		if _, err := client.StartMove(t.Context(), o); err != nil {
			t.Fatal(err)
		}
		for ; ; time.Sleep(time.Millisecond) {
			tasks, err := client.MoveTasks(t.Context(), "q", 1)
			if err == nil && tasks[0].State.Active() {
				continue
			} else if err != nil || tasks[0].Moved != 1 {
				t.Fatalf("got %+v, %v; want one deletion", tasks, err)
			}
			break
		}
		if i < 2 {
			send(command, "id", m.Get("ack"))
			continue
		}
		send(frame.Begin, "transaction", "t")
		send(command, "id", m.Get("ack"), "transaction", "t")
		send(frame.Commit, "transaction", "t")
	}
}
