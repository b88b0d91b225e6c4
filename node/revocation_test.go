package node_test

import (
	"errors"
	"io"
	"net/http"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt"
	sqsfrontend "github.com/leasemq/broker/frontends/sqs"
	"github.com/leasemq/broker/plugins/passwd"
)

// publishPauser stops a message with the body "pause" before it is authorized, until resume is closed.
type publishPauser struct {
	named
	paused, resume chan struct{}
}

func newPublishPauser() publishPauser {
	return publishPauser{"a", make(chan struct{}), make(chan struct{})}
}

func (p publishPauser) TracePublish(_ core.Principal, _ core.Target, m *core.Message) func(error) {
	if string(m.Body) == "pause" {
		close(p.paused)
		<-p.resume
	}
	return nil
}

func (publishPauser) TraceDelivery(core.Principal, string, *core.Delivery) {}

func TestBufferedPacketsOfAnOldPasswordGainNoPermissions(t *testing.T) {
	p := newPublishPauser()
	n := run(t, broker.WithPlugins(passwd.New(), mqtt.New(), p))
	applyOps(t, n, userOp(t, "ann", "p"), rulesOp("user:ann", "topic write a"))
	// Two retained QoS 1 messages, to the topics a and b.
	old := mqttAs(t, n, "ann", "one", "\x00").exchange("\x33\x0a\x00\x01a\x00\x01pause"+"\x33\x06\x00\x01b\x00\x02x", "")
	<-p.paused
	applyOps(t, n, userOp(t, "ann", "new"), rulesOp("user:ann", "topic write #"))
	close(p.resume)
	old.awaitClose()
	topics := ""
	noError(t, n.Client().Retained().Visit(t.Context(), "#", "", func(topic string, _ *core.Stored) bool {
		topics += topic
		return true
	}))
	if topics != "a" {
		t.Errorf("the topics with a retained message are %q, want only a", topics)
	}
}

func TestPendingRequestOfAnOldKeyGainsNoPermissions(t *testing.T) {
	p := newPublishPauser()
	n := run(t, broker.WithPlugins(sqsfrontend.New(), p))
	callAdmin(t, n, "POST", "/api/v1/queues", `{"name":"q"}`)
	applyOps(t, n, keyOp("ci", "old"), rulesOp("user:ci", "queue read q"))
	transport := &http.Transport{MaxConnsPerHost: 1}
	defer transport.CloseIdleConnections()
	connection := &http.Client{Transport: transport}
	send := func(secret, body string) error {
		in := &sqs.SendMessageInput{QueueUrl: new("q"), MessageBody: &body}
		_, err := signingClient(n, "us-east-1", "ci", secret, "").SendMessage(t.Context(), in, func(o *sqs.Options) { o.HTTPClient = connection })
		return err
	}
	if send("old", "x") == nil {
		t.Fatal("a reader sent a message")
	}
	// An unsigned request in between must not detach the next one from the connection that the node revokes.
	response, err := connection.Get("http://" + n.Addr("sqs") + "/?Action=ConfirmSubscription&Token=x&TopicArn=x")
	noError(t, err)
	_, err = io.Copy(io.Discard, response.Body)
	noError(t, errors.Join(err, response.Body.Close()))

	result := make(chan error)
	go func() { result <- send("old", "pause") }()
	<-p.paused
	applyOps(t, n, keyOp("ci", "new"), rulesOp("user:ci", "queue all q"))
	close(p.resume)
	if <-result == nil {
		t.Error("the old secret got the new permissions")
	}
	noError(t, send("new", "x"))
}

func TestPendingRequestGainsNoPermissionsWithTheFirstKey(t *testing.T) {
	p := newPublishPauser()
	n := run(t, broker.WithPlugins(sqsfrontend.New(), p))
	callAdmin(t, n, "POST", "/api/v1/queues", `{"name":"q"}`)
	applyOps(t, n, rulesOp("user:*", "queue read q"))
	send := func(secret, body string) error {
		in := &sqs.SendMessageInput{QueueUrl: new("q"), MessageBody: &body}
		_, err := signingClient(n, "us-east-1", "ci", secret, "").SendMessage(t.Context(), in)
		return err
	}
	result := make(chan error)
	go func() { result <- send("unchecked", "pause") }()
	select {
	case <-p.paused:
	case err := <-result:
		t.Fatalf("the request was not admitted: %v", err)
	}
	applyOps(t, n, keyOp("ci", "new"), rulesOp("user:*", "queue all q"))
	close(p.resume)
	if <-result == nil {
		t.Error("a client without credentials got the new permissions")
	}
	noError(t, send("new", "x"))
}
