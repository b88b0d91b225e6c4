package bridge_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/internal/testing/tier"
)

// interceptSQS routes the pair's link through a proxy that passes a request on unless handled has responded to it.
func (p *pair) interceptSQS(handled func(w http.ResponseWriter, action string, body []byte) bool) {
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: p.address})
	forward.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		if !handled(w, strings.TrimPrefix(r.Header.Get("X-Amz-Target"), "AmazonSQS."), body) {
			forward.ServeHTTP(w, r)
		}
	}))
	p.local.t.Cleanup(server.Close)
	p.settings.URLs = remoteAt("", "sqs", server.Listener.Addr().String()).URLs
}

func numberedMessages(n int) []core.Message {
	messages := make([]core.Message, n)
	for i := range messages {
		messages[i].Body = fmt.Append(nil, i)
	}
	return messages
}

func TestFailedSQSRequestAffectsNoOtherMessage(t *testing.T) {
	each(t, []string{"ReceiveMessage", "DeleteMessageBatch", "SendMessageBatch"}, func(t *testing.T, failing string) {
		const n = 1000
		r := route{"sqs", "in", false}
		if failing == "SendMessageBatch" {
			r.direction = "out"
		}
		p := newPair(t, r)
		p.deadLetterAtOnce()
		var calls atomic.Int32
		p.interceptSQS(func(w http.ResponseWriter, action string, _ []byte) bool {
			fails := action == failing && calls.Add(1)%20 == 0
			if fails {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
			return fails
		})
		p.source.send("q", numberedMessages(n)...)
		p.start()
		p.drained()
		if got := len(p.target.peek("q")); got != n {
			t.Errorf("%d messages arrived, want %d", got, n)
		}
		p.source.expect("dead")
	})
}

func TestSQSLinkDoesNotDependOnTheQueuesVisibilityTimeout(t *testing.T) {
	t.Parallel()
	const n = 500
	p := newPair(t, route{"sqs", "in", false})
	p.source.configure("q", func(c *settings.QueueConfig) { c.VisibilityTimeout = 0 })
	p.source.send("q", numberedMessages(n)...)
	p.start()
	p.drained()
	if got := len(p.target.peek("q")); got != n {
		t.Errorf("%d messages arrived, want %d", got, n)
	}
}

func TestSQSLinkKeepsWaitingMessagesInvisible(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	p := newPair(t, route{"sqs", "in", false})
	p.deadLetterAtOnce()
	p.target.configure("q", func(c *settings.QueueConfig) { c.MaxMessages = 1 })
	p.source.send("q", texts("1", "2")...)
	p.start()
	p.local.awaitState(bridge.StateBlocked, "store a message")
	time.Sleep(33 * time.Second) // longer than the timeout that the link asks for
	p.source.expect("dead")
	p.target.configure("q", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
	p.drained()
	p.target.expect("q", "1", "2")
}

func TestSQSLinkThatCannotExtendTheVisibilityTimeoutWarnsAndContinues(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	p := newPair(t, route{"sqs", "in", false})
	p.interceptSQS(func(w http.ResponseWriter, action string, _ []byte) bool {
		denied := action == "ChangeMessageVisibilityBatch"
		if denied {
			w.WriteHeader(http.StatusForbidden)
			fmt.Fprint(w, `{"__type":"com.amazon.coral.service#AccessDeniedException"}`)
		}
		return denied
	})
	p.target.configure("q", func(c *settings.QueueConfig) { c.MaxMessages = 1 })
	p.source.send("q", texts("1", "2")...)
	p.start()
	p.local.await("a warning", func() bool {
		links := p.local.links()
		return len(links) > 0 && strings.Contains(links[0].Warning, "sqs:ChangeMessageVisibility")
	})
	p.target.configure("q", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
	p.drained()
	p.target.expect("q", "1", "2")
}

func TestStandardSQSQueueGetsTheGroupIfItAcceptsIt(t *testing.T) {
	each(t, routes("sqs"), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.far.allow("user ann\nqueue all q") // without the rule "bridge", messages are converted
		p.interceptSQS(func(w http.ResponseWriter, action string, body []byte) bool {
			refused := action == "SendMessageBatch" && bytes.Contains(body, []byte("unacceptable"))
			if refused {
				w.Header().Set(awswire.BridgeHeader, string(message.Untrusted))
				w.WriteHeader(http.StatusBadRequest)
				fmt.Fprint(w, `{"__type":"com.amazonaws.sqs#InvalidParameterValue"}`)
			}
			return refused
		})
		p.source.send("q", core.Message{Body: []byte("1"), Group: "tenant"}, core.Message{Body: []byte("2"), Group: "unacceptable"})
		p.start()
		for _, m := range p.target.holds("q", 2) {
			if string(m.Body) == "1" && string(m.Group) != "tenant" {
				t.Errorf("got the group %q, want tenant", m.Group)
			}
		}
	})
}
