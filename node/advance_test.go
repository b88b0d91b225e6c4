package node_test

import (
	"bytes"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/localtoken"
	"github.com/leasemq/broker/internal/testing/tier"
)

const day = 24 * time.Hour

// runForAdvance starts a node with controls and the given queues, in the YAML form of the setting.
func runForAdvance(t *testing.T, queues string, options ...broker.Option) *broker.Node {
	t.Helper()
	return run(t, append([]broker.Option{
		broker.TestControls(), broker.WithFrontends("sqs", "stomp", "mqtt"), broker.Set("queues", queues),
	}, options...)...)
}

func sendTo(t *testing.T, n *broker.Node, queue string, m core.Message) {
	t.Helper()
	m.Body = []byte("x")
	_, err := n.Client().Publish(t.Context(), queue, []core.Message{m}, nil)
	noError(t, err)
}

// wantReceived checks how many messages a short poll gets.
func wantReceived(t *testing.T, n *broker.Node, queue string, want int) []core.Delivery {
	t.Helper()
	got, err := n.Client().Receive(t.Context(), queue, core.ReceiveOptions{Max: 10}, nil)
	if err != nil || len(got) != want {
		t.Fatalf("received %d messages from %s (error %v), want %d", len(got), queue, err, want)
	}
	return got
}

func putSchedule(t *testing.T, n *broker.Node, s core.Schedule) {
	t.Helper()
	_, err := n.Client().PutSchedule(t.Context(), s, core.Message{Body: []byte("x"), Delay: s.Period})
	noError(t, err)
}

func wantMessages(t *testing.T, n *broker.Node, queue string, want int64) {
	t.Helper()
	if stats, err := n.Client().Stats(t.Context(), queue); err != nil || stats.Messages != want {
		t.Fatalf("%s has %d messages (error %v), want %d", queue, stats.Messages, err, want)
	}
}

func readClock(t *testing.T, n *broker.Node) (c adminapi.Clock) {
	t.Helper()
	_, body := callAdmin(t, n, "GET", "/api/v1/clock", "")
	noError(t, json.Unmarshal([]byte(body), &c))
	return c
}

func TestAdvanceEndsVisibilityTimeouts(t *testing.T) {
	n := runForAdvance(t, "{orders: {visibility_timeout: 1h, dead_letter: {queue: failed, max_receives: 3}}, failed: {}}")
	sendTo(t, n, "orders", core.Message{})
	for range 3 {
		wantReceived(t, n, "orders", 1)
		noError(t, n.Advance(50*time.Minute))
		wantReceived(t, n, "orders", 0)
		noError(t, n.Advance(10*time.Minute))
	}
	wantReceived(t, n, "orders", 0)
	wantReceived(t, n, "failed", 1)
}

func TestAdvanceFollowsAChainOfDeadlines(t *testing.T) {
	n := runForAdvance(t, "{a: {dead_letter: {queue: b, expired: true, max_receives: 5}}, b: {retention: 2h, retention_from: arrival}}")
	sendTo(t, n, "a", core.Message{Delay: 10 * time.Minute, TTL: time.Hour})
	noError(t, n.Advance(170*time.Minute))
	wantDepths(t, n, "a=0 b=1")
	noError(t, n.Advance(20*time.Minute))
	wantDepths(t, n, "a=0 b=0")
}

func TestAdvanceEndsEveryPeriod(t *testing.T) {
	n := runForAdvance(t, "{plain: {}, jobs.fifo: {}, past: {history: 1h}, slow: {delivery_rate: 1/min}}",
		broker.Set("sqs.validation", "aws"))
	ctx := t.Context()
	postAWS(t, n, 200, "/", "Action=CreateQueue&QueueName=idle")
	if status, body := callAdmin(t, n, "PATCH", "/api/v1/queues/idle", `{"idle_expiry":"1h"}`); status != 200 {
		t.Fatalf("setting idle_expiry: %d %s", status, body)
	}
	postAWS(t, n, 200, "/", "Action=PurgeQueue&QueueUrl=plain")
	postAWS(t, n, 403, "/", "Action=PurgeQueue&QueueUrl=plain")
	noError(t, n.Client().Bind(ctx, core.Binding{Filter: "t", Queue: "plain"}))
	delayed := core.TopicPublish{Topic: "t", Retain: true, Messages: []core.Message{{Body: []byte("x"), Delay: time.Hour}}}
	_, err := n.Client().PublishTopic(ctx, delayed, nil)
	noError(t, err)
	sendTo(t, n, "jobs.fifo", core.Message{Group: "g", DedupID: "d"})
	sendTo(t, n, "past", core.Message{})
	_, err = n.Client().Settle(ctx, "past", []core.Settlement{{Receipt: wantReceived(t, n, "past", 1)[0].Receipt}}, nil)
	noError(t, err)
	hasHistory := func() bool {
		_, body := callAdmin(t, n, "GET", "/api/v1/queues/past/messages?history=true", "")
		return strings.Contains(body, `"finished"`)
	}
	if !hasHistory() {
		t.Fatal("the history has no entry")
	}
	for range 3 {
		sendTo(t, n, "slow", core.Message{})
	}
	wantReceived(t, n, "slow", 1)
	wantReceived(t, n, "slow", 0)

	noError(t, n.Advance(3*time.Hour))
	wantReceived(t, n, "plain", 1)
	postAWS(t, n, 200, "/", "Action=PurgeQueue&QueueUrl=plain")
	sendTo(t, n, "jobs.fifo", core.Message{Group: "g", DedupID: "d"})
	wantMessages(t, n, "jobs.fifo", 2)
	wantReceived(t, n, "slow", 1)
	if _, err := n.Client().Queue(ctx, "idle"); !errors.Is(err, core.ErrNoQueue) {
		t.Errorf("looking up the idle queue: %v, want ErrNoQueue", err)
	}
	if hasHistory() {
		t.Error("the history still has its entry")
	}
}

func TestIdleQueueThatIsKeptDoesNotStopAnAdvance(t *testing.T) {
	n := runForAdvance(t, "{}")
	postAWS(t, n, 200, "/", "Action=CreateQueue&QueueName=past")
	if status, body := callAdmin(t, n, "PATCH", "/api/v1/queues/past", `{"idle_expiry":"1m","history":"90d"}`); status != 200 {
		t.Fatalf("changing the settings: %d %s", status, body)
	}
	sendTo(t, n, "past", core.Message{})
	_, err := n.Client().Settle(t.Context(), "past", []core.Settlement{{Receipt: wantReceived(t, n, "past", 1)[0].Receipt}}, nil)
	noError(t, err)
	noError(t, n.Advance(60*day))
	wantMessages(t, n, "past", 0)
}

func TestAdvanceDoesNotFailARunningTask(t *testing.T) {
	n := runForAdvance(t, "{a: {}, b: {}}")
	for range 10 {
		sendTo(t, n, "a", core.Message{})
	}
	_, err := n.Client().StartMove(t.Context(), core.MoveOptions{Source: "a", Destination: "b", Rate: 10})
	noError(t, err)
	awaitAdmin(t, n, "/api/v1/queues/b/messages", 200, `"id"`)
	noError(t, n.Advance(2*day))
	awaitAdmin(t, n, "/api/v1/queues/a/tasks", 200, `"completed"`)
	wantDepths(t, n, "a=0 b=10")
}

func TestAdvanceRunsAScheduleEachTime(t *testing.T) {
	n := runForAdvance(t, "{hourly: {}, often: {}}")
	halfPast := time.Now().Truncate(time.Hour).Add(90 * time.Minute)
	noError(t, n.Advance(time.Until(halfPast)))
	putSchedule(t, n, core.Schedule{Name: "hourly", Queue: "hourly", Cron: "0 * * * *"})
	putSchedule(t, n, core.Schedule{Name: "often", Queue: "often", Period: time.Minute, Repeats: -1})
	noError(t, n.Advance(3*time.Hour))
	wantMessages(t, n, "hourly", 3)
	wantMessages(t, n, "often", 180)
}

func TestAdvanceOverAMonthOfMinutes(t *testing.T) {
	tier.Slow(t)
	n := runForAdvance(t, "{q: {retention: 0s}}")
	putSchedule(t, n, core.Schedule{Name: "often", Queue: "q", Period: time.Minute, Repeats: 30*24*60 - 1})
	noError(t, n.Advance(30*day))
	wantMessages(t, n, "q", 30*24*60)
}

func TestAdvanceOverTooManyRunsChangesNothing(t *testing.T) {
	for _, s := range []core.Schedule{{Cron: "* * * * *"}, {Period: time.Minute, Repeats: -1}} {
		n := runForAdvance(t, "{q: {}}")
		s.Name = "often"
		s.Queue = "q"
		putSchedule(t, n, s)
		if err := n.Advance(365 * day); !errors.Is(err, core.ErrInvalidArgument) || !strings.Contains(err.Error(), `"often"`) {
			t.Errorf("Advance = %v, want a refusal that names the schedule", err)
		}
		if by := readClock(t, n).Advanced; by != 0 {
			t.Errorf("the time has advanced by %v", by)
		}
		noError(t, n.Advance(time.Minute))
	}
}

func TestWaitingPollGetsOneDeliveryPerAdvance(t *testing.T) {
	n := runForAdvance(t, "{q: {visibility_timeout: 1m}}")
	sendTo(t, n, "q", core.Message{Delay: time.Hour})
	var poll sync.WaitGroup
	poll.Go(func() {
		body := postAWS(t, n, 200, "/", "Action=ReceiveMessage&QueueUrl=q&WaitTimeSeconds=20&AttributeName.1=ApproximateReceiveCount")
		if !strings.Contains(body, "<Value>1</Value>") {
			t.Errorf("the poll got %s, want a first delivery", body)
		}
	})
	awaitAdmin(t, n, "/api/v1/connections", 200, `"q"`)
	noError(t, n.Advance(day))
	poll.Wait()
	wantReceived(t, n, "q", 0)
}

func TestAdvanceEndsASTOMPBackOff(t *testing.T) {
	n := runForAdvance(t, "{q: {redelivery: {delay: 1h, max_delay: 1h}}}")
	sendTo(t, n, "q", core.Message{})
	c := dialWire(t, n.Addr("stomp")).exchange("CONNECT\naccept-version:1.2\n\n\x00", "\x00")
	c.exchange("SUBSCRIBE\nid:1\ndestination:/queue/q\nack:client-individual\n\n\x00", "\nack:")
	id, err := c.reader.ReadString('\n')
	noError(t, err)
	c.exchange("NACK\nreceipt:r\nid:"+id+"\n\x00", "RECEIPT")
	noError(t, n.Advance(2*time.Hour))
	c.exchange("", "redelivered:true")
}

func TestAdvancePublishesWillsAndExpiresSessions(t *testing.T) {
	n := runForAdvance(t, "{wills: {}}")
	noError(t, n.Client().Bind(t.Context(), core.Binding{Filter: "w", Queue: "wills"}))
	bystander := dialWire(t, n.Addr("mqtt")).exchange("\x10\x0f\x00\x04MQTT\x04\x02\x00\x3c\x00\x03up!", "\x20\x02\x00\x00")
	const (
		sessionOfTwoHours = "\x05\x11\x00\x00\x1c\x20"
		willAfterAnHour   = "\x05\x18\x00\x00\x0e\x10" + "\x00\x01w\x00\x01x"
		connect           = "\x00\x04MQTT\x05\x0c\x00\x00" + sessionOfTwoHours + "\x00\x03dev" + willAfterAnHour
	)
	device := dialWire(t, n.Addr("mqtt")).exchange(fmt.Sprintf("\x10%c%s", len(connect), connect), "\x20")
	noError(t, device.Close())
	awaitAdmin(t, n, "/api/v1/sessions", 200, "expires_at")

	noError(t, n.Advance(50*time.Minute))
	wantMessages(t, n, "wills", 0)
	noError(t, n.Advance(20*time.Minute))
	wantMessages(t, n, "wills", 1)
	noError(t, n.Advance(time.Hour))
	if _, body := callAdmin(t, n, "GET", "/api/v1/sessions", ""); strings.Contains(body, `"dev"`) {
		t.Errorf("the session has not expired: %s", body)
	}
	bystander.exchange("\xc0\x00", "\xd0\x00")
}

func TestAdvanceRetriesAWebhook(t *testing.T) {
	var attempts atomic.Int32
	confirmation := make(chan string, 10)
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var m struct{ SubscribeURL string }
		if err := json.UnmarshalRead(r.Body, &m); err != nil {
			t.Error(err)
		}
		if m.SubscribeURL != "" {
			confirmation <- m.SubscribeURL
			return
		}
		attempts.Add(1)
		w.WriteHeader(http.StatusInternalServerError)
	}))
	t.Cleanup(hook.Close)
	n := runDev(t)
	policy := url.QueryEscape(`{"healthyRetryPolicy":{"numRetries":1,"minDelayTarget":3000,"maxDelayTarget":3000}}`)
	postAWS(t, n, 200, "/", "Action=Subscribe&Protocol=http&TopicArn="+topicPrefix+"events&Endpoint="+url.QueryEscape(hook.URL)+
		"&Attributes.entry.1.key=DeliveryPolicy&Attributes.entry.1.value="+policy)
	await := func(what string, done func() bool) {
		for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("timed out waiting for %s", what)
			}
		}
	}
	if status, body := get(t, <-confirmation); status != 200 {
		t.Fatalf("confirming the subscription: %d %s", status, body)
	}
	postAWS(t, n, 200, "/", "Action=Publish&Message=x&TopicArn="+topicPrefix+"events")
	await("the first attempt", func() bool { return attempts.Load() > 0 })
	await("the retry", func() bool {
		noError(t, n.Advance(10*time.Minute)) // the first one may come before the broker has seen the failure
		return attempts.Load() > 1
	})
}

func TestSendersTimesCountFromItsOwnClock(t *testing.T) {
	n := runForAdvance(t, "{q: {}}", broker.Configure(withKeys))
	noError(t, n.Advance(30*day))
	postAWS(t, n, 200, "/?Action=GetQueueUrl&QueueName=q", "", "Key", "billing:b-secret")

	n = runForAdvance(t, "{q: {}}")
	noError(t, n.Advance(30*day))
	now := time.Now()
	dialWire(t, n.Addr("stomp")).exchange("CONNECT\naccept-version:1.2\n\n\x00", "\x00").exchange(fmt.Sprintf(
		"SEND\ndestination:/queue/q\nreceipt:r\nAMQ_SCHEDULED_TIME:%d\nexpires:%d\n\nx\x00",
		now.Add(time.Hour).UnixMilli(), now.Add(2*time.Hour).UnixMilli()), "RECEIPT")
	noError(t, n.Advance(50*time.Minute))
	wantReceived(t, n, "q", 0)
	noError(t, n.Advance(20*time.Minute))
	wantReceived(t, n, "q", 1)
	noError(t, n.Advance(time.Hour))
	wantMessages(t, n, "q", 0)
}

func TestExportHasNoAdvancedTime(t *testing.T) {
	n := runForAdvance(t, "{a: {}, b: {}}")
	export := func(queue string) adminapi.ExportedMessage {
		var list adminapi.ExportList
		_, body := callAdmin(t, n, "GET", "/api/v1/queues/"+queue+"/export", "")
		if err := json.Unmarshal([]byte(body), &list); err != nil || len(list.Messages) != 1 {
			t.Fatalf("the export of %s is %s (error %v)", queue, body, err)
		}
		return list.Messages[0]
	}
	noError(t, n.Advance(30*day))
	sendTo(t, n, "a", core.Message{TTL: time.Hour})
	m := export("a")
	if time.Since(m.EnqueuedAt).Abs() > 10*time.Minute || m.ExpiresAt.Sub(m.EnqueuedAt) != time.Hour {
		t.Errorf("the message was sent at %v and expires at %v, want now and in an hour", m.EnqueuedAt, m.ExpiresAt)
	}
	line, err := json.Marshal(m)
	noError(t, err)
	operator := http.Client{Transport: &localtoken.Transport{Next: http.DefaultClient.Transport}}
	res, err := operator.Post("http://"+n.Addr("admin")+"/api/v1/queues/b/import", "application/x-ndjson", bytes.NewReader(line))
	noError(t, err)
	noError(t, res.Body.Close())
	if got := export("b").ExpiresAt; !got.Equal(m.ExpiresAt) {
		t.Errorf("the imported message expires at %v, want %v", got, m.ExpiresAt)
	}
}

func TestResetsRestoreRealTime(t *testing.T) {
	n := runDev(t)
	wantRealTime := func() {
		t.Helper()
		if c := readClock(t, n); c.Advanced != 0 || time.Since(c.Time).Abs() > time.Hour {
			t.Errorf("the clock is %+v, want real time", c)
		}
	}
	noError(t, n.Advance(day))
	postAWS(t, n, 400, baselinePath, "")
	noError(t, n.Reset(t.Context()))
	wantRealTime()

	noError(t, n.Advance(day))
	sendTo(t, n, "orders", core.Message{})
	callAdmin(t, n, "POST", "/api/v1/clock/reset", "")
	awaitAdmin(t, n, "/api/v1/clock", 200, `Z","agreed"`) // "advanced" no longer stands before that member
	wantRealTime()
	wantReceived(t, n, "orders", 1)
}

func TestShutdownAndResetInterruptAnAdvance(t *testing.T) {
	for name, interrupt := range map[string]func(*broker.Node) error{
		"shutdown": (*broker.Node).Close,
		"reset":    func(n *broker.Node) error { return n.Reset(t.Context()) },
	} {
		t.Run(name, func(t *testing.T) {
			n := runForAdvance(t, "{q: {}}")
			putSchedule(t, n, core.Schedule{Name: "often", Queue: "q", Period: time.Minute, Repeats: -1})
			done := make(chan error, 1)
			go func() { done <- n.Advance(34 * day) }()
			awaitAdmin(t, n, "/api/v1/clock", 200, "advanced")
			noError(t, interrupt(n))
			if err := <-done; err == nil || !strings.Contains(err.Error(), "the time has advanced by") {
				t.Errorf("Advance = %v, want an error that says how far it got", err)
			}
		})
	}
}
