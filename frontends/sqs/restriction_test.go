package sqs

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/plugins"
)

const (
	tlsOnlyPolicy = `{"Statement":{"Effect":"Deny","Action":"sqs:*","Condition":{"Bool":{"aws:SecureTransport":"false"}}}}`
	denyPolicy    = `{"Statement":{"Sid":"NoBob","Effect":"Deny","Principal":{"AWS":"bob"},"Action":"sqs:SendMessage"}}`
)

// remoteListener makes its clients appear to be on another machine.
type remoteListener struct{ net.Listener }

func (l remoteListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return remoteConn{c}, err
}

type remoteConn struct{ net.Conn }

func (remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1} }

func listenLocally(t *testing.T) net.Listener {
	t.Helper()
	return must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
}

// signedClient sends signed JSON requests over one connection.
type signedClient struct {
	t      *testing.T
	conn   net.Conn
	header http.Header
}

func dialSigned(t *testing.T, address string) *signedClient {
	t.Helper()
	c := must[net.Conn](t)(net.Dial("tcp", address))
	t.Cleanup(func() { _ = c.Close() })
	return &signedClient{t: t, conn: c}
}

// expect checks that the status and body of a response, as in `status 400 {"__type":...`, contain want.
func (c *signedClient) expect(want, action, body string) *http.Response {
	c.t.Helper()
	call := callJSON()
	call.target, call.body = targetPrefix+action, body
	r := call.signed(c.t, "localhost")
	for name, values := range c.header {
		r.Header[name] = values
	}
	res, text := exchange(c.t, c.conn, bufio.NewReader(c.conn), r)
	if got := fmt.Sprint("status ", res.StatusCode, " ", text); !strings.Contains(got, want) {
		c.t.Errorf("%s %s: got %s, want %s", action, body, got, want)
	}
	return res
}

const (
	succeeds  = "status 200"
	signedARN = "arn:aws:sqs:eu-west-3:000000000000:" // in the region of signedCall
)

func declareWithPolicy(t *testing.T, e *core.Engine, name, policy string) {
	t.Helper()
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	if policy != "" {
		cfg.Attributes = map[string]string{attrPolicy: policy}
	}
	if _, _, err := e.Client(core.Principal{Broker: true}).Declare(t.Context(), name, cfg); err != nil {
		t.Fatal(err)
	}
}

// onQueueQ has the parameters with which every action names the queue q.
const onQueueQ = `{"QueueUrl":"q","QueueName":"q","SourceArn":"` + signedARN + `q","AttributeNames":["All"],` +
	`"Attributes":{"DelaySeconds":"0"},"MessageBody":"x"}`

func TestPolicyRequiresTLSForEveryAction(t *testing.T) {
	defer ranCases.note(t)
	e := frontendtest.NewEngine(t)
	declareWithPolicy(t, e, "q", tlsOnlyPolicy)
	declareWithPolicy(t, e, "bystander", "")
	config := Config{AccessKeys: signedConfig().AccessKeys}
	s := newTestServer(t, e, config)
	plain, secure, dev := listenLocally(t), listenLocally(t), listenLocally(t)
	serverTLS, clientTLS := testCertificate(t)
	serve(t, s, remoteListener{plain})
	serve(t, s, tls.NewListener(remoteListener{secure}, serverTLS))
	serve(t, newTestServer(t, e, config, func(h *plugins.Host) { h.Dev = true }), remoteListener{dev})

	c := dialSigned(t, plain.Addr().String())
	for _, a := range actions {
		if a.name != "ListQueues" && a.name != "CancelMessageMoveTask" {
			c.expect("requires HTTPS", a.name, onQueueQ)
		}
	}
	c.expect(succeeds, "ReceiveMessage", `{"QueueUrl":"bystander"}`)

	c.header = http.Header{"X-Forwarded-Proto": {"https"}}
	overTLS := dialSigned(t, secure.Addr().String())
	overTLS.conn = tls.Client(overTLS.conn, clientTLS)
	for _, c := range []*signedClient{c, overTLS, dialSigned(t, listen(t, s)), dialSigned(t, dev.Addr().String())} {
		c.expect(succeeds, "SendMessage", onQueueQ)
		c.expect(`"Body":"x"`, "ReceiveMessage", onQueueQ)
	}
}

func TestStoredDenyClosesItsQueue(t *testing.T) {
	defer ranCases.note(t)
	e := frontendtest.NewEngine(t)
	declareWithPolicy(t, e, "q", denyPolicy)
	declareWithPolicy(t, e, "bystander", "")
	c := dialSigned(t, listen(t, newTestServer(t, e, Config{AccessKeys: signedConfig().AccessKeys})))
	const closed = `The queue q is closed, because the broker cannot enforce the Deny statement \"NoBob\"`
	for _, a := range actions {
		switch a.name {
		case "ListQueues", "CancelMessageMoveTask", "GetQueueUrl", "AddPermission", "RemovePermission":
		default:
			c.expect(closed, a.name, onQueueQ)
		}
	}
	set := func(queue, name, value string) string {
		return fmt.Sprintf(`{"QueueUrl":%q,"Attributes":{%q:%q}}`, queue, name, value)
	}
	redrive := `{"deadLetterTargetArn":"` + signedARN + `q","maxReceiveCount":1}`
	c.expect(closed, "SetQueueAttributes", set("bystander", attrRedrive, redrive))
	c.expect("Deny statements are not enforced", "SetQueueAttributes", set("bystander", attrPolicy, denyPolicy))
	c.expect(succeeds, "ReceiveMessage", `{"QueueUrl":"bystander"}`)

	c.expect(succeeds, "GetQueueUrl", onQueueQ)
	c.expect("NoBob", "GetQueueAttributes", `{"QueueUrl":"q","AttributeNames":["Policy"]}`)
	c.expect(succeeds, "SetQueueAttributes", set("q", attrPolicy, ""))
	c.expect(succeeds, "SendMessage", onQueueQ)
}

func TestPeekObeysThePolicy(t *testing.T) {
	e := frontendtest.NewEngine(t)
	declareWithPolicy(t, e, "q", denyPolicy)
	c := dialSigned(t, listen(t, newTestServer(t, e, signedConfig())))
	call := callQuery()
	call.path, call.body = peekPath, "QueueUrl=q"
	if _, body := exchange(t, c.conn, bufio.NewReader(c.conn), call.signed(t, "localhost")); !strings.Contains(body, "is closed") {
		t.Errorf("got %s, want an error about the closed queue", body)
	}
}

// runSurvey runs the survey of a new term until the test ends.
func runSurvey(t *testing.T, e *core.Engine, c Config) (*Plugin, *server) {
	t.Helper()
	p := newTestPlugin(t, c)
	s := p.newServer(e)
	p.setServer(s)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { s.survey(ctx) })
	t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	return p, s
}

func TestWarningsNameTheClosedQueues(t *testing.T) {
	e := frontendtest.NewEngine(t)
	declareWithPolicy(t, e, "open", tlsOnlyPolicy)
	for i := range awswire.MaxListedClosed + 1 {
		declareWithPolicy(t, e, fmt.Sprintf("q%02d", i), denyPolicy)
	}
	p, s := runSurvey(t, e, signedConfig())
	has := func(text string) bool { return strings.Contains(strings.Join(p.Warnings(), "\n"), text) }
	eventually(t, "the warnings appear", func() bool { return has(`"q00"`) && has("more queues") })
	dialSigned(t, listen(t, s)).expect(succeeds, "RemovePermission", `{"QueueUrl":"q00","Label":"NoBob"}`)
	eventually(t, "the warnings follow the change", func() bool { return has(`"q20"`) })
	if has(`"q00"`) || has("more queues") || has(`"open"`) {
		t.Errorf("the warnings name an open queue: %q", p.Warnings())
	}
}

func TestManagedEncryptionIsReportedOnlyIfAClientSetIt(t *testing.T) {
	c := newSDK(t, Config{})
	url := createSDK(t, c, "q", nil)
	wantEchoed(t, readQueue(t, c, url), map[string]string{attrManagedEncryption: "false"})
	chosen := map[string]string{attrManagedEncryption: "true"}
	createSDK(t, c, "q", chosen) // succeeds on AWS, where true is the default
	wantEchoed(t, readQueue(t, c, url), chosen)
}
