package stomp

import (
	"bufio"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

func mustConnect(t *testing.T, address string, subscription ...string) *peer {
	t.Helper()
	p, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.HangUp)
	err = p.conn.SetDeadline(time.Now().Add(2 * time.Minute))
	if err == nil && subscription != nil {
		err = p.do(&frame.Frame{Command: frame.Subscribe, Headers: headers(append(subscription, "id", "s")...)})
	}
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// sendBurst pipelines n messages, in a transaction if tx is not empty, and waits until the broker has taken all.
func sendBurst(p *peer, destination string, n, size int, tx string) error {
	w := bufio.NewWriterSize(p.conn, 64<<10) // keeps its first error for Flush
	heads := headers("destination", destination)
	if tx != "" {
		heads = append(heads, headers("transaction", tx)...)
		_, _ = w.Write(appendFrame(nil, &frame.Frame{Command: frame.Begin, Headers: heads[1:]}))
	}
	send := appendFrame(nil, &frame.Frame{Command: frame.Send, Headers: heads, Body: make([]byte, size)})
	for range n {
		_, _ = w.Write(send)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if tx != "" {
		return p.do(&frame.Frame{Command: frame.Commit, Headers: heads[1:]})
	}
	return p.do(&frame.Frame{Command: frame.Send, Headers: headers("destination", "/topic/unused")})
}

// acknowledgeAll receives and acknowledges n messages. It returns how many arrived before an error.
func acknowledgeAll(p *peer, n int) (int, error) {
	for i := range n {
		f, err := p.read()
		if err != nil {
			return i, err
		}
		p.waiting = nil
		_ = p.write(&frame.Frame{Command: frame.Ack, Headers: headers("id", f.Get("ack"))}) // the next read says why
	}
	return n, nil
}

// replyAddress returns the name under which other connections can send to a temporary queue of p.
func replyAddress(t *testing.T, p *peer, address, queue string) string {
	t.Helper()
	responder := mustConnect(t, address, "destination", "/queue/requests")
	request := headers("destination", "/queue/requests", "reply-to", queue)
	if err := p.do(&frame.Frame{Command: frame.Send, Headers: request}); err != nil {
		t.Fatal(err)
	}
	f, err := responder.read()
	if err != nil {
		t.Fatal(err)
	}
	return strings.Clone(f.Get("reply-to"))
}

func TestOverflowDisconnectsOnlySubscribersThatAcknowledge(t *testing.T) {
	for _, destination := range []string{"/topic/t", "/temp-queue/t"} {
		for _, mode := range []string{"auto", "client", "client-individual"} {
			for _, tx := range []string{"", "tx"} {
				t.Run(destination+"/"+mode+"/"+tx, func(t *testing.T) {
					e := newEngine(t)
					limitBuffers(t, e, configs.Queue{MaxSize: new(int64(1 << 20))})
					address := serveTCP(t, newPlugin(t), e)
					slow := mustConnect(t, address, "destination", destination, "ack", mode, "prefetch-count", "1")
					to := destination
					if to != "/topic/t" {
						to = replyAddress(t, slow, address, destination)
					}
					const count = 80
					if err := sendBurst(mustConnect(t, address), to, count, 256<<10, tx); err != nil {
						t.Fatalf("the sender failed: %v", err)
					}
					if mode == "auto" {
						if err := slow.do(&frame.Frame{Command: frame.Send, Headers: headers("destination", "/topic/unused")}); err != nil {
							t.Errorf("the subscriber was disconnected: %v", err)
						}
						return
					}
					// Only read, because a write to the closed connection would reset it.
					var err error
					for err == nil {
						_, err = slow.read()
					}
					if !strings.Contains(err.Error(), "Slow consumer") {
						t.Errorf("the subscriber got %d of %d messages, and the error %v", len(slow.waiting), count, err)
					}
				})
			}
		}
	}
}

func TestFastSubscriberSurvivesBursts(t *testing.T) {
	if testing.Short() {
		t.Skip("no subscriber is fast under the race detector")
	}
	for _, c := range []struct {
		count, size int
		tx          string
	}{{400_000, 10, ""}, {600, 1 << 20, ""}, {119_000, 200, "tx"}} {
		t.Run(strconv.Itoa(c.count), func(t *testing.T) {
			address, _ := listenAndServe(t)
			fast := mustConnect(t, address, "destination", "/topic/t", "ack", "client-individual")
			mustConnect(t, address, "destination", "/topic/t", "ack", "client-individual") // a stalled bystander
			sender := mustConnect(t, address)
			sent := make(chan error)
			go func() { sent <- sendBurst(sender, "/topic/t", c.count, c.size, c.tx) }()
			if n, err := acknowledgeAll(fast, c.count); err != nil {
				t.Errorf("after %d messages: %v", n, err)
			}
			if err := <-sent; err != nil {
				t.Errorf("the sender failed: %v", err)
			}
		})
	}
}

func TestNewSubscriberGetsEveryRetainedMessage(t *testing.T) {
	const count = 1500
	address, _ := listenAndServe(t)
	sender := mustConnect(t, address)
	for i := range count {
		send := headers("destination", "/topic/t."+strconv.Itoa(i), "retain", "true")
		if err := sender.do(&frame.Frame{Command: frame.Send, Headers: send, Body: []byte("x")}); err != nil {
			t.Fatal(err)
		}
	}
	subscriber := mustConnect(t, address, "destination", "/topic/t.*", "ack", "client-individual")
	if n, err := acknowledgeAll(subscriber, count); err != nil {
		t.Errorf("after %d messages: %v", n, err)
	}
}
