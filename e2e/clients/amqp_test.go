package clients

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/Azure/go-amqp"
	"github.com/google/go-cmp/cmp"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func startAMQPBroker(t *testing.T, args ...string) *harness.Node {
	t.Helper()
	return harness.StartNode(t, append(args, "--memory", "--frontends", "sqs,stomp,mqtt,amqp", "--amqp-listen", "127.0.0.1:0")...)
}

// TestAMQPProton runs Qpid Proton for Python.
func TestAMQPProton(t *testing.T) {
	tier.Slow(t)
	python := harness.Program(t, "LEASEMQ_PYTHON_AMQP", "/usr/bin/python3")
	harness.NeedModule(t, python, "proton")
	n := startAMQPBroker(t)
	harness.RunScript(t, n, python, filepath.Join("testdata", "python", "amqp_client.py"), n.Listeners["amqp"])
}

// TestAMQPRhea runs rhea for JavaScript.
func TestAMQPRhea(t *testing.T) {
	tier.Slow(t)
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "rhea")
	n := startAMQPBroker(t)
	harness.RunScript(t, n, node, filepath.Join("testdata", "js", "rhea.mjs"), n.Listeners["amqp"])
}

// amqpClient is a go-amqp session whose methods fail the test on error.
type amqpClient struct {
	t       *testing.T
	ctx     context.Context
	session *amqp.Session
}

func dialAMQP(t *testing.T, url string, options *amqp.ConnOptions) amqpClient {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.StartTimeout)
	t.Cleanup(cancel)
	c := amqpClient{t: t, ctx: ctx}
	conn, err := amqp.Dial(ctx, url, options)
	c.check(err)
	t.Cleanup(func() { c.check(conn.Close()) })
	c.session, err = conn.NewSession(ctx, nil)
	c.check(err)
	return c
}

func (c amqpClient) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c amqpClient) send(address string, messages ...*amqp.Message) {
	c.t.Helper()
	sender, err := c.session.NewSender(c.ctx, address, nil)
	c.check(err)
	for _, m := range messages {
		c.check(sender.Send(c.ctx, m, nil))
	}
	c.check(sender.Close(c.ctx))
}

func (c amqpClient) receiver(address string, options *amqp.ReceiverOptions) *amqp.Receiver {
	c.t.Helper()
	r, err := c.session.NewReceiver(c.ctx, address, options)
	c.check(err)
	return r
}

// expect accepts and returns the next message, which must have the given body.
func (c amqpClient) expect(r *amqp.Receiver, body string) *amqp.Message {
	c.t.Helper()
	m, err := r.Receive(c.ctx, nil)
	c.check(err)
	if got := string(m.GetData()); got != body {
		c.t.Fatalf("got the body %.100q, want %.100q", got, body)
	}
	c.check(r.AcceptMessage(c.ctx, m))
	return m
}

func amqpMessage(body string, properties map[string]any) *amqp.Message {
	return &amqp.Message{Data: [][]byte{[]byte(body)}, ApplicationProperties: properties}
}

func TestAMQPSmoke(t *testing.T) {
	c := dialAMQP(t, "amqp://"+startAMQPBroker(t).Listeners["amqp"], nil)
	c.send("jobs", amqpMessage("hello", nil))
	c.expect(c.receiver("jobs", nil), "hello")
}

// TestAMQPGoClient runs go-amqp over TLS, with a password.
func TestAMQPGoClient(t *testing.T) {
	tier.Slow(t)
	dir := filepath.Join(t.TempDir(), "leasemq")
	if out, err := exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable), "init", dir).CombinedOutput(); err != nil {
		t.Fatalf("broker init: %v\n%s", err, out)
	}
	ca, err := os.ReadFile(filepath.Join(dir, "ca.pem"))
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		t.Fatalf("no CA certificate: %v", err)
	}
	t.Setenv("BROKER_USERS", "[{name: ann, password: secret}]")
	n := startAMQPBroker(t, "--amqp-tls-listen", "127.0.0.1:0",
		"--tls-cert", filepath.Join(dir, "server.pem"), "--tls-key", filepath.Join(dir, "server-key.pem"))
	url := "amqps://" + n.Listeners["amqp_tls"]
	login := func(password string) *amqp.ConnOptions {
		return &amqp.ConnOptions{SASLType: amqp.SASLTypePlain("ann", password), TLSConfig: &tls.Config{RootCAs: roots, ServerName: "localhost"}}
	}
	if _, err := amqp.Dial(t.Context(), url, login("wrong")); err == nil || !strings.Contains(err.Error(), "auth failed") {
		t.Errorf("got the error %v for a wrong password", err)
	}
	for name, test := range map[string]func(amqpClient){
		"types": testAMQPTypes, "selector": testAMQPSelector, "reply": testAMQPReply, "drain": testAMQPDrain,
	} {
		t.Run(name, func(t *testing.T) { test(dialAMQP(t, url, login("secret"))) })
	}
}

func testAMQPTypes(c amqpClient) {
	sent := amqpMessage(strings.Repeat("large", 200_000), map[string]any{
		"bool": true, "byte": int8(-1), "short": int16(-2), "int": int32(-3), "long": int64(-4), "float": float32(0.1), "double": 0.2,
		"ubyte": uint8(255), "ushort": uint16(2), "uint": uint32(3), "ulong": uint64(1<<64 - 1), "null": nil,
		"string": "é", "binary": []byte{0, 255}, "timestamp": time.UnixMilli(1e12), "uuid": amqp.UUID{15: 1},
	})
	sent.Properties = &amqp.MessageProperties{MessageID: uint64(7), CorrelationID: amqp.UUID{1}, Subject: new("order")}
	c.send("types", sent)
	got := c.expect(c.receiver("types", nil), string(sent.GetData()))
	if diff := cmp.Diff(sent.ApplicationProperties, got.ApplicationProperties) + cmp.Diff(sent.Properties, got.Properties); diff != "" {
		c.t.Errorf("the message changed (-sent +received):\n%s", diff)
	}
}

func testAMQPSelector(c amqpClient) {
	c.send("selector", amqpMessage("small", map[string]any{"n": uint32(1)}), amqpMessage("large", map[string]any{"n": uint32(9)}))
	c.expect(c.receiver("selector", &amqp.ReceiverOptions{Filters: []amqp.LinkFilter{amqp.NewSelectorFilter("n > 5")}}), "large")
	c.expect(c.receiver("selector", nil), "small")

	_, err := c.session.NewReceiver(c.ctx, "selector", &amqp.ReceiverOptions{Filters: []amqp.LinkFilter{amqp.NewSelectorFilter("n >")}})
	if e, ok := errors.AsType[*amqp.Error](err); !ok || e.Condition != amqp.ErrCondInvalidField {
		c.t.Errorf("got the error %v for an invalid selector", err)
	}
}

func testAMQPReply(c amqpClient) {
	replies := c.receiver("", &amqp.ReceiverOptions{DynamicAddress: true})
	request := amqpMessage("ping", nil)
	request.Properties = &amqp.MessageProperties{ReplyTo: new(replies.Address())}
	c.send("requests", request)
	reply := amqpMessage("pong", nil)
	reply.Properties = &amqp.MessageProperties{To: c.expect(c.receiver("requests", nil), "ping").Properties.ReplyTo}
	c.send("", reply)
	c.expect(replies, "pong")
}

func testAMQPDrain(c amqpClient) {
	r := c.receiver("drain", &amqp.ReceiverOptions{Credit: -1})
	c.check(r.IssueCredit(5))
	c.send("drain", amqpMessage("first", nil))
	c.expect(r, "first")
	c.check(r.DrainCredit(c.ctx, nil))
	// The drained link has no credit left, so the next message goes to another one.
	c.send("drain", amqpMessage("second", nil))
	c.expect(c.receiver("drain", nil), "second")
}
