package sqs

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

// These tests check for bugs that were reported against other SQS implementations. This file has the cases that need
// concurrency, restarts or large backlogs. The other cases are in testdata/regressions.txt.

// dialer starts the server and returns a function that connects a new client to it.
func dialer(t *testing.T, s *server) func() *peer {
	address := listen(t, s)
	return func() *peer {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		return &peer{conn: conn, br: bufio.NewReader(conn)}
	}
}

func (p *peer) mustDo(t *testing.T, action string, in, out any) {
	t.Helper()
	if out == nil {
		out = &struct{}{}
	}
	if err := p.do(action, in, out); err != nil {
		t.Fatalf("%s: %v", action, err)
	}
}

// Several clients receive from a FIFO queue that has one message group. Only one client at a time may have messages in
// flight, and the messages must arrive in order.
func TestGroupHasOneReceiverAtATime(t *testing.T) {
	defer ranCases.note(t)
	const messages, receivers = 40, 8
	dial := dialer(t, newTestServer(t, frontendtest.NewEngine(t), Config{}))
	p := dial()
	p.mustDo(t, "CreateQueue", map[string]any{"QueueName": "q.fifo", "Attributes": map[string]string{"FifoQueue": "true"}}, nil)
	for i := range messages {
		p.mustDo(t, "SendMessage", map[string]any{"QueueUrl": "q.fifo", "MessageBody": fmt.Sprintf("m%02d", i), "MessageGroupId": "g", "MessageDeduplicationId": fmt.Sprint(i)}, nil)
	}
	var mu sync.Mutex
	var held, got []string
	var done sync.WaitGroup
	for range receivers {
		p := dial()
		done.Go(func() {
			for {
				m, ok, err := p.Receive("q.fifo", time.Second)
				if err != nil || !ok {
					if err != nil {
						t.Errorf("ReceiveMessage failed: %v", err)
					}
					return
				}
				mu.Lock()
				if held = append(held, string(m.Body)); len(held) > 1 {
					t.Errorf("messages %v of one group are in flight at the same time, want at most one", held)
				}
				got = append(got, string(m.Body))
				mu.Unlock()
				time.Sleep(time.Millisecond)
				mu.Lock()
				held = held[:0]
				mu.Unlock()
				if err := p.Ack(m); err != nil {
					t.Errorf("DeleteMessage failed: %v", err)
				}
			}
		})
	}
	done.Wait()
	if len(got) != messages {
		t.Fatalf("received %d messages, want %d", len(got), messages)
	}
	for i, body := range got {
		if body != fmt.Sprintf("m%02d", i) {
			t.Fatalf("messages arrived in the order %v, want the order in which they were sent", got)
		}
	}
}

// Waiting long polls must not delay requests on any queue.
func TestLongPollsDoNotBlockOtherRequests(t *testing.T) {
	defer ranCases.note(t)
	inBubble(t, Config{}, func(t *testing.T, dial func() net.Conn) {
		newPeer := func() *peer {
			c := dial()
			return &peer{conn: c, br: bufio.NewReader(c)}
		}
		p := newPeer()
		for _, name := range []string{"polled", "other"} {
			p.mustDo(t, "CreateQueue", map[string]any{"QueueName": name}, nil)
		}
		var polls sync.WaitGroup
		for range 100 {
			poller := newPeer()
			polls.Go(func() { _, _, _ = poller.Receive("polled", 20*time.Second) })
		}
		synctest.Wait()
		start := time.Now()
		for range 20 {
			p.mustDo(t, "SendMessage", map[string]any{"QueueUrl": "other", "MessageBody": "x"}, nil)
			m, ok, err := p.Receive("other", 0)
			if err != nil || !ok {
				t.Fatalf("Receive returned ok=%v, error %v; want a message", ok, err)
			}
			if err := p.Ack(m); err != nil {
				t.Fatal(err)
			}
			p.mustDo(t, "GetQueueAttributes", map[string]any{"QueueUrl": "polled", "AttributeNames": []string{"All"}}, nil)
		}
		if took := time.Since(start); took > time.Second {
			t.Errorf("requests took %v while long polls were waiting, want at most 1s", took)
		}
		polls.Wait()
	})
}

// A queue is repeatedly purged, deleted and recreated while clients use it. The only errors that the clients may see
// are QueueDoesNotExist and ReceiptHandleIsInvalid.
func TestQueueRecreationUnderLoad(t *testing.T) {
	defer ranCases.note(t)
	dial := dialer(t, newTestServer(t, frontendtest.NewEngine(t), Config{Validation: "relaxed"}))
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	allowed := func(what string, err error) {
		if err != nil && !strings.Contains(err.Error(), "QueueDoesNotExist") {
			t.Errorf("%s returned %v, want success or QueueDoesNotExist", what, err)
		}
	}
	var users sync.WaitGroup
	for i := range 6 {
		p := dial()
		users.Go(func() {
			for ctx.Err() == nil {
				if i%2 == 0 {
					allowed("send", p.Send("q", []byte("x")))
					continue
				}
				m, ok, err := p.Receive("q", time.Second)
				allowed("receive", err)
				if ok {
					// Tolerate ReceiptHandleIsInvalid. The queue may have been recreated since the receive, which
					// invalidates the handle.
					if err := p.Ack(m); err != nil && !strings.Contains(err.Error(), "ReceiptHandleIsInvalid") {
						allowed("delete", err)
					}
				}
			}
		})
	}
	owner := dial()
	for i := 0; ctx.Err() == nil; i++ {
		owner.mustDo(t, "CreateQueue", map[string]any{"QueueName": "q"}, nil)
		time.Sleep(2 * time.Millisecond)
		action := []string{"DeleteQueue", "PurgeQueue"}[i%2]
		owner.mustDo(t, action, map[string]any{"QueueUrl": "q"}, nil)
	}
	owner.mustDo(t, "CreateQueue", map[string]any{"QueueName": "q"}, nil)
	for range 6 {
		_ = owner.Send("q", []byte("wakes remaining polls"))
	}
	users.Wait()
}

// A FIFO message group has a large backlog. Receiving from it must not scan all of the group's messages.
func TestLargeGroupBacklogIsNotScanned(t *testing.T) {
	tier.NoRace(t)
	defer ranCases.note(t)
	const backlog, batch = 20_000, 100
	engine := frontendtest.NewEngine(t)
	client := engine.Client(core.Principal{})
	if _, _, err := client.Declare(t.Context(), "q.fifo", settings.DefaultQueueConfig(settings.KindFIFO)); err != nil {
		t.Fatal(err)
	}
	for i := 0; i < backlog; i += batch {
		var msgs []core.Message
		for j := range batch {
			msgs = append(msgs, core.Message{Body: []byte("x"), Group: "g", DedupID: fmt.Sprint(i + j)})
		}
		if _, err := client.Publish(t.Context(), "q.fifo", msgs, nil); err != nil {
			t.Fatal(err)
		}
	}
	p := dialer(t, newTestServer(t, engine, Config{}))()
	start := time.Now()
	for range 200 {
		var got struct {
			Messages []struct{ ReceiptHandle string }
		}
		p.mustDo(t, "ReceiveMessage", map[string]any{"QueueUrl": "q.fifo", "MaxNumberOfMessages": 10}, &got)
		if len(got.Messages) != 10 {
			t.Fatalf("received %d messages, want 10", len(got.Messages))
		}
		var entries []map[string]string
		for i, m := range got.Messages {
			entries = append(entries, map[string]string{"Id": fmt.Sprint(i), "ReceiptHandle": m.ReceiptHandle})
		}
		p.mustDo(t, "DeleteMessageBatch", map[string]any{"QueueUrl": "q.fifo", "Entries": entries}, nil)
	}
	if took := time.Since(start); took > time.Minute {
		t.Errorf("200 receives from a backlog of %d messages took %v, want at most a minute", backlog, took)
	}
}

// restartable is a server that keeps its storage across restarts.
type restartable struct {
	t    *testing.T
	fs   vfs.FS
	stop func()
}

func (r *restartable) start() *peer {
	r.t.Helper()
	db, boot, err := storage.Open(storage.Options{Dir: "data", FS: r.fs, Logger: quiet()})
	if err != nil {
		r.t.Fatal(err)
	}
	engine, err := core.Open(core.Options{Store: db, Committer: db, Boot: boot, Logger: quiet()})
	if err != nil {
		r.t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		r.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	s := newTestServer(r.t, engine, Config{})
	go func() { served <- s.serve(newGate(ctx, s), ln) }()
	conn, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		r.t.Fatal(err)
	}
	r.stop = func() {
		_ = conn.Close()
		cancel()
		if err := errors.Join(<-served, engine.Close(), db.Close()); err != nil {
			r.t.Error(err)
		}
	}
	return &peer{conn: conn, br: bufio.NewReader(conn)}
}

// After a restart, a message that was deleted from a dead-letter queue must stay deleted. Changes to queue
// configuration must also persist.
func TestRestartPreservesState(t *testing.T) {
	defer ranCases.note(t)
	r := &restartable{t: t, fs: vfs.NewMem()}
	p := r.start()
	p.mustDo(t, "CreateQueue", map[string]any{"QueueName": "dlq", "tags": map[string]string{"a": "1", "b": "2"}}, nil)
	p.mustDo(t, "CreateQueue", map[string]any{"QueueName": "q", "Attributes": map[string]string{
		"VisibilityTimeout": "0", "RedrivePolicy": `{"deadLetterTargetArn":"arn:aws:sqs:us-east-1:000000000000:dlq","maxReceiveCount":1}`,
	}}, nil)
	p.mustDo(t, "UntagQueue", map[string]any{"QueueUrl": "dlq", "TagKeys": []string{"a"}}, nil)
	p.mustDo(t, "AddPermission", map[string]any{"QueueUrl": "q", "Label": "l", "AWSAccountIds": []string{"111122223333"}, "Actions": []string{"*"}}, nil)
	for _, body := range []string{"kept", "deleted"} {
		if err := p.Send("q", []byte(body)); err != nil {
			t.Fatal(err)
		}
	}
	for range 3 { // exceeding maxReceiveCount dead-letters the messages
		if _, _, err := p.Receive("q", 0); err != nil {
			t.Fatal(err)
		}
	}
	var kept string
	for _, body := range []string{"kept", "deleted"} {
		m, ok, err := p.Receive("dlq", time.Minute)
		if err != nil || !ok || string(m.Body) != body {
			t.Fatalf("Receive from the dead-letter queue returned %q, ok=%v, error %v; want %q", m.Body, ok, err, body)
		}
		if body == "deleted" {
			if err := p.Ack(m); err != nil {
				t.Fatal(err)
			}
			continue
		}
		kept = m.Token
	}
	p.mustDo(t, "ChangeMessageVisibility", map[string]any{"QueueUrl": "dlq", "ReceiptHandle": kept, "VisibilityTimeout": 0}, nil)
	r.stop()
	p = r.start()
	defer func() { r.stop() }()
	m, ok, err := p.Receive("dlq", time.Minute)
	if err != nil || !ok || string(m.Body) != "kept" {
		t.Fatalf("Receive after the restart returned %q, ok=%v, error %v; want \"kept\"", m.Body, ok, err)
	}
	if m, ok, err := p.Receive("dlq", 0); err != nil || ok {
		t.Errorf("Receive returned %q, error %v; want no message, because the remaining dead letters were deleted", m.Body, err)
	}
	var got struct {
		QueueURLs  []string          `json:"queueUrls"`
		Tags       map[string]string `json:"Tags"`
		Attributes map[string]string `json:"Attributes"`
	}
	p.mustDo(t, "ListDeadLetterSourceQueues", map[string]any{"QueueUrl": "dlq"}, &got)
	p.mustDo(t, "ListQueueTags", map[string]any{"QueueUrl": "dlq"}, &got)
	p.mustDo(t, "GetQueueAttributes", map[string]any{"QueueUrl": "q", "AttributeNames": []string{"All"}}, &got)
	if len(got.QueueURLs) != 1 || !strings.HasSuffix(got.QueueURLs[0], "/q") {
		t.Errorf("dead-letter source queues after the restart = %v, want only q", got.QueueURLs)
	}
	if len(got.Tags) != 1 || got.Tags["b"] != "2" {
		t.Errorf("tags after the restart = %v, want only b=2", got.Tags)
	}
	if !strings.Contains(got.Attributes["Policy"], `"Sid":"l"`) || got.Attributes["VisibilityTimeout"] != "0" {
		t.Errorf("attributes after the restart = %v, want the added policy statement and VisibilityTimeout 0", got.Attributes)
	}
}

// A client can alternate between AWS JSON and Query requests on one connection.
func TestProtocolsShareAConnection(t *testing.T) {
	defer ranCases.note(t)
	p := dialer(t, newTestServer(t, frontendtest.NewEngine(t), Config{}))()
	for range 3 {
		p.mustDo(t, "CreateQueue", map[string]any{"QueueName": "q"}, nil)
		for accept, want := range map[string]string{"*/*": "<GetQueueUrlResponse", "application/json": `{"GetQueueUrlResponse"`} {
			if _, err := fmt.Fprintf(p.conn, "GET /?Action=GetQueueUrl&QueueName=q HTTP/1.1\r\nHost: h\r\nAccept: %s\r\n\r\n", accept); err != nil {
				t.Fatal(err)
			}
			a, err := http.ReadResponse(p.br, nil)
			if err != nil {
				t.Fatal(err)
			}
			body, err := io.ReadAll(a.Body)
			if err != nil || a.StatusCode != http.StatusOK || !strings.Contains(string(body), want) {
				t.Errorf("GetQueueUrl returned %d %s, error %v; want 200 with %s", a.StatusCode, body, err, want)
			}
		}
	}
}

// A receipt handle remains valid after a restart.
func TestHandlesSurviveRestart(t *testing.T) {
	defer ranCases.note(t)
	r := &restartable{t: t, fs: vfs.NewMem()}
	p := r.start()
	p.mustDo(t, "CreateQueue", map[string]any{"QueueName": "q"}, nil)
	if err := p.Send("q", []byte("x")); err != nil {
		t.Fatal(err)
	}
	m, ok, err := p.Receive("q", time.Minute)
	if err != nil || !ok {
		t.Fatalf("Receive returned ok=%v, error %v; want a message", ok, err)
	}
	r.stop()
	p = r.start()
	defer func() { r.stop() }()
	if err := p.Ack(m); err != nil {
		t.Fatal(err)
	}
	var got struct{ Attributes map[string]string }
	p.mustDo(t, "GetQueueAttributes", map[string]any{"QueueUrl": "q", "AttributeNames": []string{"All"}}, &got)
	if a := got.Attributes; a["ApproximateNumberOfMessages"] != "0" || a["ApproximateNumberOfMessagesNotVisible"] != "0" {
		t.Errorf("the queue still counts the deleted message: %v", a)
	}
}

// Once a standard queue has the maximum number of messages in flight, short polls fail with OverLimit and long polls
// return no messages.
func TestInFlightLimit(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	defer ranCases.note(t)
	const batch = 1000
	engine := frontendtest.NewEngine(t)
	client := engine.Client(core.Principal{})
	if _, _, err := client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	msgs := make([]core.Message, batch)
	for i := range msgs {
		msgs[i] = core.Message{Body: []byte("x")}
	}
	for n := 0; n <= core.MaxInFlight; n += batch {
		if _, err := client.Publish(t.Context(), "q", msgs, nil); err != nil {
			t.Fatal(err)
		}
	}
	var last core.Receipt
	for n := 0; n < core.MaxInFlight; {
		got, err := client.Receive(t.Context(), "q", core.ReceiveOptions{Max: batch, Visibility: time.Hour, Wait: 5 * time.Second}, nil)
		if err != nil || len(got) == 0 {
			t.Fatalf("Receive returned %d messages with %d already in flight, error %v; want at least one message", len(got), n, err)
		}
		n += len(got)
		last = got[0].Receipt
	}
	p := dialer(t, newTestServer(t, engine, Config{}))()
	if _, ok, err := p.Receive("q", 0); ok || err == nil || !strings.Contains(err.Error(), "403") || !strings.Contains(err.Error(), "OverLimit") {
		t.Errorf("a short poll at the in-flight limit returned ok=%v, error %v; want 403 OverLimit", ok, err)
	}
	if _, ok, err := p.Receive("q", time.Second); ok || err != nil {
		t.Errorf("a long poll at the in-flight limit returned ok=%v, error %v; want an empty response", ok, err)
	}
	if _, err := client.Settle(t.Context(), "q", []core.Settlement{{Receipt: last, Action: core.SettleDelete}}, nil); err != nil {
		t.Fatal(err)
	}
	if _, ok, err := p.Receive("q", 0); !ok || err != nil {
		t.Errorf("Receive after a delete returned ok=%v, error %v; want a message", ok, err)
	}
}
