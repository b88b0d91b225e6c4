package sns

import (
	"cmp"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
)

const endpointURL = "http://192.0.2.1/events"

// Special values of endpoint.status.
const (
	refuseConnections = -1
	neverRespond      = -2
)

// endpoint records the requests to a subscriber. It works as a server, or in place of the network.
type endpoint struct {
	mu       sync.Mutex
	status   int // defaults to 200
	requests []posted
}

type posted struct {
	envelope
	header http.Header
	body   string
	at     time.Time
}

func (e *endpoint) record(r *http.Request) (status int) {
	body, _ := io.ReadAll(r.Body)
	p := posted{header: r.Header, body: string(body), at: time.Now()}
	_ = json.Unmarshal(body, &p.envelope) // a raw message is no envelope
	e.mu.Lock()
	defer e.mu.Unlock()
	e.requests = append(e.requests, p)
	return cmp.Or(e.status, http.StatusOK)
}

func (e *endpoint) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Location", "/redirected")
	w.WriteHeader(e.record(r))
}

func (e *endpoint) RoundTrip(r *http.Request) (*http.Response, error) {
	switch status := e.record(r); status {
	case refuseConnections:
		return nil, errors.New("connection refused")
	case neverRespond:
		<-r.Context().Done()
		return nil, r.Context().Err()
	default:
		return &http.Response{StatusCode: status, Header: http.Header{"Location": {"/redirected"}}, Body: http.NoBody}, nil
	}
}

func (e *endpoint) respond(status int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.status = status
}

// next waits for a request.
func (e *endpoint) next(b *broker) (p posted) {
	b.t.Helper()
	b.eventually("a request to the endpoint", func() (found bool) {
		e.mu.Lock()
		defer e.mu.Unlock()
		if found = len(e.requests) > 0; found {
			p, e.requests = e.requests[0], e.requests[1:]
		}
		return found
	})
	return p
}

// during advances fake time, and returns the times of the requests so far, in whole seconds from now.
func (e *endpoint) during(d time.Duration) (seconds []int) {
	start := time.Now()
	time.Sleep(d)
	synctest.Wait()
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, p := range e.requests {
		seconds = append(seconds, int(p.at.Sub(start).Round(time.Second).Seconds()))
	}
	e.requests = nil
	return seconds
}

// withEndpoint runs a test with fake time, the topic "t" and the queue "dead".
func withEndpoint(t *testing.T, test func(b *broker, e *endpoint, topic string)) {
	synctest.Test(t, func(t *testing.T) {
		e := new(endpoint)
		b := (&broker{endpoints: e, users: []string{"ann"}, config: Config{AllowedEndpoints: []string{"192.0.2.1"}}}).start(t)
		b.queues("dead")
		test(b, e, b.topic("t"))
	})
}

// confirmed subscribes endpointURL and confirms the subscription.
func (b *broker) confirmed(e *endpoint, topic string, parameters ...string) string {
	b.t.Helper()
	b.call("Subscribe", append(parameters, topic, "Protocol=http", "Endpoint="+endpointURL)...)
	return "SubscriptionArn=" + b.expect(b.visit(e.next(b).SubscribeURL), "200").get("SubscriptionArn")
}

func TestHTTPSEndpointGetsSignedMessages(t *testing.T) {
	e := new(endpoint)
	server := httptest.NewTLSServer(e)
	t.Cleanup(server.Close)
	b := &broker{ownKey: true, users: []string{"ann"}, config: Config{AllowedEndpoints: []string{"127.0.0.1"}, CAFile: filepath.Join(t.TempDir(), "ca.pem")}}
	if err := os.WriteFile(b.config.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	topic := b.start(t).topic("t")
	r := b.call("Subscribe", topic, "Protocol=https", "Endpoint="+strings.Replace(server.URL, "//", "//user:password@", 1))
	b.equal("ARN", r.get("SubscriptionArn"), "pending confirmation")
	b.call("Publish", topic, "Message=unconfirmed")
	p := e.next(b)
	b.equal("type", []string{p.Type, p.header.Get("x-amz-sns-message-type")}, []string{typeSubscribe, typeSubscribe})
	b.ok(b.verify(p.envelope))
	arn := b.expect(b.visit(p.SubscribeURL), "200").get("SubscriptionArn")
	for _, version := range []string{"1", "2"} {
		b.call("SetTopicAttributes", topic, "AttributeName=SignatureVersion", "AttributeValue="+version)
		id := b.call("Publish", topic, "Message=a\nb", "Subject=s").get("MessageId")
		p = e.next(b)
		b.equal("envelope", []string{p.Message, p.SignatureVersion}, []string{"a\nb", version})
		for name, want := range map[string]string{
			"x-amz-sns-message-type": "Notification", "x-amz-sns-message-id": id, "x-amz-sns-topic-arn": topicARN + "t",
			"x-amz-sns-subscription-arn": arn, "Content-Type": defaultContentType, "Authorization": "Basic dXNlcjpwYXNzd29yZA==",
		} {
			b.equal(name, p.header.Get(name), want)
		}
		b.ok(b.verify(p.envelope))
	}
	if shown := b.call("ListSubscriptions").body + toJSON(b.status("")); strings.Contains(shown, "password") {
		t.Errorf("the endpoint's password is visible: %s", shown)
	}
	oldURL := b.url
	p.SigningCertURL = strings.Replace(p.SigningCertURL, oldURL, b.start(t).url, 1)
	b.ok(b.verify(p.envelope))
	p.Message += "!"
	if b.verify(p.envelope) == nil {
		t.Error("the signature of a changed message is valid")
	}
}

func TestDialerChecksTheResolvedAddress(t *testing.T) {
	server := httptest.NewServer(new(endpoint))
	defer server.Close()
	address := strings.Replace(server.URL, "http://127.0.0.1", "localhost", 1)
	for entry, want := range map[string]error{"*": errNotAllowed, "localhost": nil} {
		d := endpointDialer{ownAddrs: func() map[string]string { return nil }}
		d.allowed.Store(must(parseAllowList([]string{entry}, false)))
		conn, err := d.dial(t.Context(), "tcp", address)
		if err == nil {
			conn.Close()
		}
		if !errors.Is(err, want) {
			t.Errorf("allow list %s: got error %v, want %v", entry, err, want)
		}
	}
}

func TestReloadedAllowListAppliesToOpenConnections(t *testing.T) {
	e := new(endpoint)
	server := httptest.NewServer(e)
	t.Cleanup(server.Close)
	b := (&broker{config: Config{AllowedEndpoints: []string{"127.0.0.1"}}}).start(t)
	topic := b.topic("t")
	b.queues("dead")
	b.call("Subscribe", topic, "Protocol=http", "Endpoint="+server.URL, redrive("dead"), `@DeliveryPolicy={"healthyRetryPolicy":{"numRetries":0}}`)
	b.expect(b.visit(e.next(b).SubscribeURL), "200")
	b.config.AllowedEndpoints = []string{"10.0.0.0/8"}
	b.reload()
	b.call("Publish", topic, "Message=m")
	b.eventually("the dead letter", func() bool { return len(b.drain("dead")) > 0 })
}

func TestRetrySchedule(t *testing.T) {
	const phases = `{"healthyRetryPolicy":{"numRetries":6,"numNoDelayRetries":1,"numMinDelayRetries":1,"numMaxDelayRetries":1,"minDelayTarget":2,"maxDelayTarget":10}}`
	for _, tc := range []struct {
		status       int
		policy, want string
	}{
		{500, "", "[0 20 40 60]"},
		{429, "", "[0 20 40 60]"},
		{refuseConnections, "", "[0 20 40 60]"},
		{neverRespond, "", "[0 35 70 105]"},
		{404, "", "[0]"},
		{307, "", "[0]"},
		{503, phases, "[0 0 2 4 10 20 30]"},
		{503, `{"healthyRetryPolicy":{"numRetries":0}}`, "[0]"},
	} {
		withEndpoint(t, func(b *broker, e *endpoint, topic string) {
			b.confirmed(e, topic, raw, redrive("dead"), "@DeliveryPolicy="+tc.policy)
			e.respond(tc.status)
			b.call("Publish", topic, "Message=m")
			b.equal(fmt.Sprint("attempts for status ", tc.status), e.during(5*time.Minute), tc.want)
			b.holds("dead", "m")
			s := b.status("").Topics[0].Subscriptions[0]
			b.equal("backlog, failures and presence of an error", []any{s.Backlog, s.Failed, s.LastError != ""}, "[0 1 true]")
		})
	}
}

func TestBackoffFunctions(t *testing.T) {
	for name, want := range map[string]string{
		"linear": "[1s 9s 17s 25s]", "arithmetic": "[1s 4s 12s 25s]", "geometric": "[1s 3s 9s 25s]", "exponential": "[1s 2s 4s 8s]",
	} {
		p := retryPolicy{MinDelay: 1, MaxDelay: 25, Retries: 4, Backoff: name}
		var got []time.Duration
		for retry := range p.Retries {
			got = append(got, p.delay(retry).Round(time.Second))
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%s: got %v, want %s", name, got, want)
		}
	}
	for _, members := range []string{
		`"numRetries":-1`, `"numNoDelayRetries":4`, `"minDelayTarget":0`, `"minDelayTarget":21`, `"backoffFunction":"random"`, `"unknown":1`,
		`"numRetries":100,"minDelayTarget":37,"maxDelayTarget":37`,
	} {
		if _, err := parseDelivery(`{"healthyRetryPolicy":{` + members + `}}`); err == nil {
			t.Errorf("the invalid retry policy %s was accepted", members)
		}
	}
}

func TestRetriesContinueAfterARestart(t *testing.T) {
	withEndpoint(t, func(b *broker, e *endpoint, topic string) {
		b.confirmed(e, topic)
		e.respond(500)
		b.call("Publish", topic, "Message=m")
		b.equal("attempts before the restart", e.during(30*time.Second), "[0 20]")
		b.start(b.t).equal("attempts after the restart", e.during(5*time.Minute), "[10 30]")
		b.equal("discarded messages", b.engine.Discarded(discard.MaxReceives), 1)

		e.respond(neverRespond)
		b.call("Publish", topic, "Message=interrupted")
		e.next(b)
		e.respond(200)
		b.start(b.t).equal("message", e.next(b).Message, "interrupted")
		b.equal("attempts after a success", e.during(5*time.Minute), "[]")
	})
}

func TestTopicsDeliveryPolicyAppliesUnlessOverridden(t *testing.T) {
	withEndpoint(t, func(b *broker, e *endpoint, topic string) {
		b.confirmed(e, topic, raw, `@DeliveryPolicy={"requestPolicy":{"headerContentType":"application/json"}}`)
		for locked, want := range map[bool]string{false: "application/json", true: defaultContentType} {
			b.call("SetTopicAttributes", topic, "AttributeName=DeliveryPolicy",
				fmt.Sprintf(`AttributeValue={"http":{"disableSubscriptionOverrides":%v,"defaultThrottlePolicy":{"maxReceivesPerSecond":1}}}`, locked))
			b.call("PublishBatch", batch(topic, "a", "b", "c", "d")...)
			p := e.next(b)
			b.equal("request", []string{p.body, p.header.Get("Content-Type"), p.header.Get("x-amz-sns-rawdelivery")}, []string{"a", want, "true"})
			b.equal("throttled requests", e.during(time.Minute), "[1 2 3]")
		}
	})
}

func TestEndpointCanUndoAnUnsignedUnsubscribe(t *testing.T) {
	withEndpoint(t, func(b *broker, e *endpoint, topic string) {
		sub := b.confirmed(e, topic)
		b.call("Publish", topic, "Message=a")
		unsubscribeURL := e.next(b).UnsubscribeURL
		b.expect(b.visit(unsubscribeURL), "200")
		notice := e.next(b)
		b.equal("type", notice.Type, typeUnsubscribe)
		b.call("Publish", topic, "Message=missed")
		b.expect(b.try("GetSubscriptionAttributes", sub), notFound)

		b.expect(b.visit(notice.SubscribeURL+"&AuthenticateOnUnsubscribe=true"), forbidden)
		b.call("ConfirmSubscription", topic, "Token="+notice.Token, "AuthenticateOnUnsubscribe=true")
		b.expect(b.visit(unsubscribeURL), forbidden)
		b.call("Publish", topic, "Message=b")
		b.equal("message", e.next(b).Message, "b")

		b.call("Unsubscribe", sub)
		b.expect(b.visit(notice.SubscribeURL), badRequest)
		b.equal("internal queues", must(b.client.Queues(b.t.Context(), prefix, "", 10)), "[]")
	})
}

func TestUnconfirmedSubscriptionExpires(t *testing.T) {
	withEndpoint(t, func(b *broker, e *endpoint, topic string) {
		sub := "SubscriptionArn=" + b.call("Subscribe", topic, "Protocol=http", "Endpoint="+endpointURL, "ReturnSubscriptionArn=true").get("SubscriptionArn")
		notice := e.next(b)
		b.expect(b.visit(notice.SubscribeURL[:len(notice.SubscribeURL)-2]+"00"), badRequest)
		b.stop() // idle time passes faster without timers
		time.Sleep(tokenLifetime - time.Minute)
		b.start(b.t).equal("pending", b.call("GetSubscriptionAttributes", sub).attribute("PendingConfirmation"), "true")
		time.Sleep(time.Minute + sweepInterval)
		b.expect(b.visit(notice.SubscribeURL), badRequest)
		b.expect(b.try("GetSubscriptionAttributes", sub), notFound)
		b.equal("internal queues", must(b.client.Queues(b.t.Context(), prefix, "", 10)), "[]")
	})
}

func TestWaitingMessagesAreNotSentOnceTheyAreForbidden(t *testing.T) {
	for name, forbid := range map[string]func(b *broker, topic string){
		"ACL":           func(b *broker, _ string) { b.setACL("user ann\ntopic write sns/t\n") },
		"deleted topic": func(b *broker, topic string) { b.call("DeleteTopic", topic) },
	} {
		withEndpoint(t, func(b *broker, e *endpoint, topic string) {
			b.confirmed(e, topic)
			e.respond(500)
			b.call("Publish", topic, "Message=m")
			e.next(b)
			forbid(b, topic)
			b.equal(name+": attempts", e.during(5*time.Minute), "[]")
			for _, queue := range must(b.client.Queues(b.t.Context(), prefix, "", 10)) {
				if n := must(b.client.Stats(b.t.Context(), queue)).Messages; n > 0 {
					t.Errorf("%s: %d messages are left in %s", name, n, queue)
				}
			}
		})
	}
}

func TestOutboxIsRecreatedAfterItsQueueIsDeleted(t *testing.T) {
	withEndpoint(t, func(b *broker, e *endpoint, topic string) {
		b.confirmed(e, topic, raw)
		b.ok(b.client.Delete(b.t.Context(), must(b.client.Queues(b.t.Context(), outboxQueues, "", 1))[0]))
		time.Sleep(time.Second)
		b.call("Publish", topic, "Message=m")
		b.equal("message", e.next(b).body, "m")
	})
}

func TestMessageWaitsForRoomInTheDeadLetterQueueWithoutFurtherAttempts(t *testing.T) {
	withEndpoint(t, func(b *broker, e *endpoint, topic string) {
		must(b.client.Configure(b.t.Context(), "dead", func(c *settings.QueueConfig) error { c.MaxMessages = 1; return nil }))
		b.confirmed(e, topic, raw, redrive("dead"), `@DeliveryPolicy={"healthyRetryPolicy":{"numRetries":0}}`)
		e.respond(500)
		for _, text := range []string{"a", "b"} {
			b.call("Publish", topic, "Message="+text)
			b.equal("attempts", e.during(time.Minute), "[0]")
		}
		b.holds("dead", "a")
		time.Sleep(2 * deadLetterRetry)
		b.holds("dead", "b")
	})
}

func TestUsersDoNotShareAnHTTPSubscription(t *testing.T) {
	withEndpoint(t, func(b *broker, e *endpoint, topic string) {
		b.setACL("user ann\ntopic sns/t\nuser bob\ntopic read sns/t\n")
		own := b.confirmed(e, topic)
		r := b.as("bob", "Subscribe", topic, "Protocol=http", "Endpoint="+endpointURL, "ReturnSubscriptionArn=true")
		if strings.Contains(r.body, own[len(own)-idBytes:]) {
			t.Errorf("bob learned the ID with which he can end ann's subscription: %s", r.body)
		}
	})
}

func TestQueueEnvelopesAreSignedOnlyOnRequest(t *testing.T) {
	e := new(endpoint)
	server := httptest.NewServer(e)
	t.Cleanup(server.Close)
	b := (&broker{ownKey: true, config: Config{AllowedEndpoints: []string{"127.0.0.1"}}}).start(t)
	topic := b.topic("t")
	b.subscribe(topic, "before")
	b.call("Subscribe", topic, "Protocol=http", "Endpoint="+server.URL)
	b.expect(b.visit(e.next(b).SubscribeURL), "200")
	b.subscribe(topic, "after")
	for _, sign := range []bool{false, true} {
		b.config.SignQueueEnvelopes = sign
		b.reload()
		b.call("Publish", topic, "Message=m")
		want := e.next(b).envelope
		b.ok(b.verify(want))
		if !sign {
			want.Signature = noSignature
		}
		for _, queue := range []string{"before", "after"} {
			got := b.envelope(queue)
			want.UnsubscribeURL = got.UnsubscribeURL
			b.equal("envelope in "+queue, got, want)
		}
	}
}

func TestSubscriptionWhoseQueueShowsItsIDKeepsItsMessagesAndNeedsAToken(t *testing.T) {
	withEndpoint(t, func(b *broker, e *endpoint, topic string) {
		const id = "01900000-0000-7000-8000-000000000001"
		const record = `{"id":"` + id + `","topic":"t","protocol":"http","endpoint":"` + endpointURL + `","url_base":"http://broker.test","state":"confirmed","imported":true}`
		synctest.Wait() // for the first sweep
		b.ok(declareOutbox(b.t.Context(), b.client, "sns/http/"+id))
		tx := b.client.Begin()
		b.ok(tx.PutRecord(subscriptionRecords+id, []byte(record)))
		b.ok(tx.Publish("sns/http/"+id, core.Message{Body: []byte("stored"), Topic: "sns/t", Delay: 2 * sweepInterval}))
		must(tx.Commit(b.t.Context()))
		b.start(b.t)
		time.Sleep(2 * sweepInterval)
		b.equal("message", e.next(b).body, "stored")

		b.expect(b.visit(b.url+"/?Action=Unsubscribe&SubscriptionArn="+topicARN+"t:"+id), forbidden)
		b.setACL("user ann\ntopic all sns/t\n")
		b.expect(b.as("bob", "Unsubscribe", "SubscriptionArn="+topicARN+"t:"+id), forbidden)
		b.call("Publish", topic, "Message=m")
		b.expect(b.visit(e.next(b).UnsubscribeURL), "200")
		b.equal("type", e.next(b).Type, typeUnsubscribe)
	})
}

func TestOnePublisherCannotFillAnOutboxForTheOthers(t *testing.T) {
	e := new(endpoint)
	server := httptest.NewServer(e)
	t.Cleanup(server.Close)
	b := &broker{users: []string{"ann", "bob"}, config: Config{AllowedEndpoints: []string{"127.0.0.1"}}}
	b.space = func() (used, free int64) { return 1 << 20, 50_000 }
	b.start(t).setACL("user ann\ntopic all sns/t\nuser bob\ntopic write sns/t\n")
	topic := b.start(t).topic("t") // the store has shares only if the engine starts with an ACL
	b.call("Subscribe", topic, "Protocol=http", "Endpoint="+server.URL)
	b.expect(b.visit(e.next(b).SubscribeURL), "200")
	e.respond(http.StatusInternalServerError)
	large := "Message=" + letters(100_000)
	for _, user := range b.users {
		b.expect(b.as(user, "Publish", topic, large), "200")
		b.expect(b.as(user, "Publish", topic, large), "503 ServiceUnavailable")
	}
}
