package crossprotocol

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	gostomp "github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/e2e/harness"
)

// TestSTOMPClientGo drives the broker with go-stomp in each version of STOMP.
func TestSTOMPClientGo(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	for _, version := range []gostomp.Version{gostomp.V10, gostomp.V11, gostomp.V12} {
		t.Run(version.String(), func(t *testing.T) {
			g := &goClient{t: t, n: n, version: version, queue: "/queue/go" + version.String()}
			g.contents()
			g.ackModes()
			g.nackAndTransactions()
		})
	}
	n.RequireAlive()
}

type goClient struct {
	t       *testing.T
	n       *harness.Node
	version gostomp.Version
	queue   string
}

func (g *goClient) open() *gostomp.Conn {
	g.t.Helper()
	conn, err := gostomp.Dial("tcp", g.n.STOMP, gostomp.ConnOpt.AcceptVersion(g.version), gostomp.ConnOpt.HeartBeat(time.Minute, time.Minute))
	if err != nil {
		g.t.Fatal(err)
	}
	return conn
}

func (g *goClient) close(conn *gostomp.Conn) {
	g.t.Helper()
	if err := conn.Disconnect(); err != nil {
		g.t.Fatal(err)
	}
}

func (g *goClient) send(conn *gostomp.Conn, body string) {
	g.t.Helper()
	if err := conn.Send(g.queue, "text/plain", []byte(body), gostomp.SendOpt.Receipt, gostomp.SendOpt.Header("umlaut", "Zürich"), gostomp.SendOpt.Header("empty", "")); err != nil {
		g.t.Fatal(err)
	}
}

// expect subscribes and checks that messages with the given bodies arrive in order.
func (g *goClient) expect(conn *gostomp.Conn, mode gostomp.AckMode, bodies ...string) []*gostomp.Message {
	g.t.Helper()
	sub, err := conn.Subscribe(g.queue, mode)
	if err != nil {
		g.t.Fatal(err)
	}
	var all []*gostomp.Message
	for _, body := range bodies {
		select {
		case m := <-sub.C:
			if m.Err != nil || string(m.Body) != body || m.Header.Get("umlaut") != "Zürich" || m.ContentType != "text/plain" {
				g.t.Fatalf("got %.100q %v, error %v; want %.100q", m.Body, m.Header, m.Err, body)
			}
			all = append(all, m)
		case <-time.After(harness.STOMPTimeout):
			g.t.Fatalf("timed out waiting for %.100q", body)
		}
	}
	return all
}

func (g *goClient) contents() {
	conn := g.open()
	bodies := []string{"", "ascii", "Zürich € 😀", "with\x00null", "\n\nlines\r\n", strings.Repeat("x", 1_000_000), string([]byte{0, 1, 254, 255})}
	for _, body := range bodies {
		g.send(conn, body)
	}
	g.expect(conn, gostomp.AckAuto, bodies...)
	g.close(conn)
}

func (g *goClient) ackModes() {
	conn := g.open()
	for _, body := range []string{"0", "1", "2", "3"} {
		g.send(conn, body)
	}
	got := g.expect(conn, gostomp.AckClientIndividual, "0", "1", "2", "3")
	if err := conn.Ack(got[2]); err != nil {
		g.t.Fatal(err)
	}
	g.close(conn)
	conn = g.open()
	got = g.expect(conn, gostomp.AckClient, "0", "1", "3")
	if err := conn.Ack(got[1]); err != nil { // in ack mode "client", this ACK also covers the earlier message "0"
		g.t.Fatal(err)
	}
	g.close(conn)
	conn = g.open()
	g.expect(conn, gostomp.AckAuto, "3")
	g.close(conn)
}

func (g *goClient) nackAndTransactions() {
	conn := g.open()
	g.send(conn, "a")
	m := g.expect(conn, gostomp.AckClientIndividual, "a")[0]
	for _, keep := range []bool{false, true} {
		tx := conn.Begin()
		err := tx.Send(g.queue+"-out", "text/plain", fmt.Append(nil, keep), gostomp.SendOpt.Header("umlaut", "Zürich"))
		if err == nil {
			err = tx.Ack(m)
		}
		if err == nil && keep {
			err = tx.CommitWithReceipt()
		} else if err == nil {
			err = tx.AbortWithReceipt()
		}
		if err != nil {
			g.t.Fatal(err)
		}
	}
	if g.version != gostomp.V10 { // STOMP 1.0 has no NACK
		g.send(conn, "b")
		m = <-m.Subscription.C
		if err := conn.Nack(m); err != nil {
			g.t.Fatal(err)
		}
		m = <-m.Subscription.C
		if string(m.Body) != "b" || m.Header.Get("redelivered") != "true" {
			g.t.Errorf("got body %q with headers %v after NACK, want b with redelivered:true", m.Body, m.Header)
		}
		if err := conn.Ack(m); err != nil {
			g.t.Fatal(err)
		}
	}
	g.close(conn)
	conn = g.open()
	g.queue += "-out"
	g.expect(conn, gostomp.AckAuto, "true")
	g.close(conn)
}

// TestFromSQSToSTOMP sends with SQS and consumes with STOMP.
func TestFromSQSToSTOMP(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	sqs, stomp := harness.DialSQS(t, n), harness.DialSTOMP(t, n.STOMP)
	plain := sqs.CreateQueue(t, "plain", nil)
	stomp.Subscribe(t, "plain", "client-individual")
	sent, err := sqs.Send(harness.SQSSend{QueueUrl: plain, MessageBody: "Zürich", MessageAttributes: map[string]harness.SQSAttribute{
		"city": {DataType: "String", StringValue: "a:b\nc\\"}, "count": {DataType: "Number.int", StringValue: "7"},
		"raw": {DataType: "Binary", BinaryValue: []byte{0, 255}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	m := stomp.Next(t)
	wantHeaders(t, m, map[string]string{
		"city": "a:b\nc\\", "count": "7", "raw": base64.StdEncoding.EncodeToString([]byte{0, 255}), "destination": "/queue/plain",
		"redelivered": "false", "JMSXDeliveryCount": "1", "x-delivery-count": "0", "subscription": "plain",
	})
	if m.Body != "Zürich" || !strings.HasPrefix(m.Headers["message-id"], sent.MessageId) {
		t.Errorf("got %+v, want the body sent over SQS and message ID %s", m, sent.MessageId)
	}
	stomp.Must(t, "ACK", "", "id", m.Headers["ack"])
	if a := sqs.Attributes(t, plain); a["ApproximateNumberOfMessages"] != "0" || a["ApproximateNumberOfMessagesNotVisible"] != "0" {
		t.Errorf("queue is not empty after the ACK: %v", a)
	}
	// A delay or a message group that is set over SQS must also take effect when the consumer uses STOMP.
	began := time.Now()
	if _, err := sqs.Send(harness.SQSSend{QueueUrl: plain, MessageBody: "late", DelaySeconds: 1}); err != nil {
		t.Fatal(err)
	}
	if m = stomp.Next(t); m.Body != "late" || time.Since(began) < 900*time.Millisecond {
		t.Errorf("%q was delivered after %v, want the delayed message after at least 900ms", m.Body, time.Since(began))
	}
	fifo := sqs.CreateQueue(t, "f.fifo", map[string]string{"FifoQueue": "true"})
	for _, body := range []string{"1", "2"} {
		if _, err := sqs.Send(harness.SQSSend{QueueUrl: fifo, MessageBody: body, MessageGroupId: "g", MessageDeduplicationId: body}); err != nil {
			t.Fatal(err)
		}
	}
	stomp.Subscribe(t, "f.fifo", "client-individual")
	for _, body := range []string{"1", "2"} {
		m := stomp.Next(t)
		wantHeaders(t, m, map[string]string{"JMSXGroupID": "g"})
		if m.Body != body {
			t.Errorf("next message in the group is %q, want %q", m.Body, body)
		}
		stomp.Must(t, "ACK", "", "id", m.Headers["ack"])
	}
}

func wantHeaders(t *testing.T, m harness.STOMPFrame, want map[string]string) {
	t.Helper()
	for name, value := range want {
		if got, there := m.Headers[name]; !there || got != value {
			t.Errorf("header %s is %q, want %q; frame: %+v", name, got, value, m)
		}
	}
}

// TestFromSTOMPToSQS sends with STOMP and receives with SQS.
func TestFromSTOMPToSQS(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	sqs, stomp := harness.DialSQS(t, n), harness.DialSTOMP(t, n.STOMP)
	stomp.Must(t, "SEND", "Zürich", "destination", "/queue/plain", "city", "a:b\nc\\", "content-type", "text/plain", "priority", "7")
	queue := n.URL() + "/000000000000/plain"
	got, err := sqs.Receive(queue, 10, 5)
	if err != nil || len(got) != 1 || got[0].Body != "Zürich" || got[0].MessageAttributes["city"].StringValue != "a:b\nc\\" ||
		got[0].Attributes["ApproximateReceiveCount"] != "1" {
		t.Fatalf("SQS receive = %+v, %v; want the STOMP message with receive count 1", got, err)
	}
	// STOMP consumers must not receive the in-flight message until the SQS consumer releases it.
	stomp.Subscribe(t, "plain", "client-individual")
	if err := sqs.SetVisibility(queue, got[0].ReceiptHandle, 0); err != nil {
		t.Fatal(err)
	}
	m := stomp.Next(t)
	wantHeaders(t, m, map[string]string{
		"redelivered": "true", "JMSXDeliveryCount": "2", "content-type": "text/plain", "priority": "7", "city": "a:b\nc\\",
	})
	if !strings.HasPrefix(m.Headers["message-id"], got[0].MessageId) {
		t.Errorf("message-id %s, want %s", m.Headers["message-id"], got[0].MessageId)
	}
	stomp.Must(t, "ACK", "", "id", m.Headers["ack"])

	began := time.Now()
	stomp.Must(t, "SEND", "late", "destination", "/queue/delayed", "AMQ_SCHEDULED_DELAY", "1000")
	got, err = sqs.Receive(n.URL()+"/000000000000/delayed", 1, 20)
	if err != nil || len(got) != 1 || time.Since(began) < 900*time.Millisecond {
		t.Errorf("SQS receive = %+v, %v after %v; want the delayed message after at least 900ms", got, err, time.Since(began))
	}
	for _, body := range []string{"1", "2", "2"} { // the third message repeats a deduplication ID and must be dropped
		stomp.Must(t, "SEND", body, "destination", "/queue/g.fifo", "JMSXGroupID", "g", "_AMQ_DUPL_ID", body)
	}
	got, err = sqs.Receive(n.URL()+"/000000000000/g.fifo", 10, 2)
	if err != nil || len(got) != 2 || got[0].Body != "1" || got[1].Body != "2" || got[0].Attributes["MessageGroupId"] != "g" ||
		got[0].Attributes["MessageDeduplicationId"] != "1" {
		t.Errorf("got %+v, %v; want both messages of the group in order", got, err)
	}
	if bytes.Contains([]byte(n.Log.String()), []byte("panic")) {
		t.Error(n.Log)
	}
}

// TestDeadLettersCrossProtocols checks dead-lettering in both directions:
//   - A message is sent over SQS and fails because of STOMP NACKs.
//   - A message is sent over STOMP and is received too many times over SQS.
func TestDeadLettersCrossProtocols(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	sqs, stomp := harness.DialSQS(t, n), harness.DialSTOMP(t, n.STOMP)
	dead := sqs.CreateQueue(t, "dead", nil)
	arn := sqs.Attributes(t, dead)["QueueArn"]
	work := sqs.CreateQueue(t, "work", map[string]string{
		"RedrivePolicy": fmt.Sprintf(`{"deadLetterTargetArn":%q,"maxReceiveCount":2}`, arn), "VisibilityTimeout": "30",
	})
	stomp.Subscribe(t, "work", "client-individual")
	for _, body := range []string{"rejected", "failed"} {
		if _, err := sqs.Send(harness.SQSSend{QueueUrl: work, MessageBody: body}); err != nil {
			t.Fatal(err)
		}
		m := stomp.Next(t)
		if body == "rejected" {
			stomp.Must(t, "NACK", "", "id", m.Headers["ack"], "requeue", "false")
			continue
		}
		stomp.Must(t, "NACK", "", "id", m.Headers["ack"])
		stomp.Must(t, "NACK", "", "id", stomp.Next(t).Headers["ack"])
	}
	stomp.Must(t, "UNSUBSCRIBE", "", "id", "work")
	var bodies []string
	for range 2 {
		got, err := sqs.Receive(dead, 1, 5)
		if err != nil || len(got) != 1 {
			t.Fatalf("receive from the dead-letter queue = %+v, %v; want one message", got, err)
		}
		bodies = append(bodies, got[0].Body)
		if err := sqs.Delete(dead, got[0].ReceiptHandle); err != nil {
			t.Fatal(err)
		}
	}
	if !slices.Equal(bodies, []string{"rejected", "failed"}) {
		t.Errorf("dead-letter queue held %q, want \"rejected\" and then \"failed\"", bodies)
	}
	stomp.Must(t, "SEND", "poison", "destination", "/queue/work", "own", "x")
	for range 2 {
		got, err := sqs.Receive(work, 1, 5)
		if err != nil || len(got) != 1 {
			t.Fatalf("SQS receive = %+v, %v; want one message", got, err)
		}
		if err := sqs.SetVisibility(work, got[0].ReceiptHandle, 0); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := sqs.Receive(work, 1, 0); err != nil || len(got) != 0 {
		t.Fatalf("third receive = %+v, %v; want no message, because it should be dead-lettered", got, err)
	}
	stomp.Subscribe(t, "dead", "auto")
	m := stomp.Next(t)
	wantHeaders(t, m, map[string]string{
		"own": "x", "original-destination": "/queue/work", "x-first-death-queue": "work", "x-first-death-reason": "delivery_limit",
	})
}

// TestSQSDrainsADurableSubscription reads the queue of a durable STOMP subscription over SQS.
func TestSQSDrainsADurableSubscription(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	sqs, stomp := harness.DialSQS(t, n), harness.DialSTOMP(t, n.STOMP)
	stomp.Must(t, "SUBSCRIBE", "", "id", "s", "destination", "/topic/orders.*", "ack", "client", "durable", "true", "auto-delete", "false", "x-queue-name", "orders")
	stomp.Must(t, "DISCONNECT", "")
	sender := harness.DialSTOMP(t, n.STOMP)
	sender.Must(t, "SEND", "other", "destination", "/topic/bills.eu")
	for _, body := range []string{"1", "2"} {
		sender.Must(t, "SEND", body, "destination", "/topic/orders.eu", "city", "Zürich")
	}
	queue := n.URL() + "/000000000000/orders"
	for _, body := range []string{"1", "2"} {
		got, err := sqs.Receive(queue, 1, 5)
		if err != nil || len(got) != 1 || got[0].Body != body || got[0].MessageAttributes["city"].StringValue != "Zürich" {
			t.Fatalf("got %+v, %v; want %s", got, err, body)
		}
		if err := sqs.Delete(queue, got[0].ReceiptHandle); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := sqs.Receive(queue, 1, 0); err != nil || len(got) != 0 {
		t.Errorf("unexpected extra message: %+v, %v", got, err)
	}
}

func TestCompositeSendDeduplicatesOnlyInFIFOQueue(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	sqs, stomp := harness.DialSQS(t, n), harness.DialSTOMP(t, n.STOMP)
	for _, to := range []string{"/queue/q,/queue/q.fifo", "/queue/q.fifo,/queue/q"} {
		stomp.Must(t, "SEND", "x", "destination", to, "JMSXGroupID", "g", "_AMQ_DUPL_ID", "1")
	}
	for queue, want := range map[string]string{"q": "2", "q.fifo": "1"} {
		if got := sqs.Attributes(t, n.URL()+"/000000000000/"+queue)["ApproximateNumberOfMessages"]; got != want {
			t.Errorf("queue %s has %s messages, want %s", queue, got, want)
		}
	}
}
