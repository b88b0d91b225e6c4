package sqs

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
)

func TestValidate(t *testing.T) {
	keys := func(k ...AccessKey) func(*Config) { return func(c *Config) { c.AccessKeys = k } }
	for _, tc := range []struct {
		edit func(*Config)
		want string
	}{
		{func(c *Config) { c.Account = "1234" }, "sqs.account: "},
		{func(c *Config) { c.Account = "12345678901x" }, "sqs.account: "},
		{func(c *Config) { c.Region = "eu:west" }, "sqs.region: "},
		{func(c *Config) { c.Region = "EU west" }, "sqs.region: "},
		{func(c *Config) { c.SigningRegion = "EU west" }, "sqs.signing_region: "},
		{func(c *Config) { c.URLBase = "broker:9324" }, "sqs.url_base: "},
		{func(c *Config) { c.URLBase = "ftp://example.org" }, "sqs.url_base: "},
		{func(c *Config) { c.URLBase = "http://example.org?a" }, "sqs.url_base: "},
		{keys(AccessKey{ID: "a", Secret: keySecret}, AccessKey{ID: "a", Secret: "y"}), `sqs.access_keys: duplicate ID "a"`},
		{keys(AccessKey{ID: "a", User: "*", Secret: keySecret}), "invalid user"},
		{keys(AccessKey{ID: "a"}), "has no secret"},
		{keys(AccessKey{Secret: keySecret}), "invalid ID"},
		{keys(AccessKey{ID: "a/b", Secret: keySecret}), "invalid ID"},
		{keys(AccessKey{ID: "a", Secret: keySecret + " "}), "invalid secret"},
		{keys(AccessKey{ID: "a", Secret: keySecret + keySecret + keySecret + keySecret}), "invalid secret"},
		{keys(make([]AccessKey, maxAccessKeys+1)...), "exceed the limit"},
	} {
		c := New().config
		tc.edit(&c)
		if got := fmt.Sprint(c.Validate()); !strings.Contains(got, tc.want) || strings.Contains(got, keySecret) {
			t.Errorf("got error %.200s, want it to contain %q and not reveal the secret", got, tc.want)
		}
	}
}

func connect(t *testing.T, address string) *peer {
	p := dialPeer(t, address).(*peer)
	t.Cleanup(p.HangUp)
	return p
}

// sendSigned sends a message with the given credentials and checks the HTTP status.
func (p *peer) sendSigned(t *testing.T, id, secret string, want int) {
	t.Helper()
	c := callJSON()
	c.id, c.secret = id, secret
	if res, body := exchange(t, p.conn, p.br, c.signed(t, p.conn.RemoteAddr().String())); res.StatusCode != want {
		t.Errorf("key %s: got %d %s, want %d", id, res.StatusCode, body, want)
	}
}

func TestReloadAppliesAcrossTerms(t *testing.T) {
	p, engine := newTestPlugin(t, signedConfig()), frontendtest.NewEngine(t)
	p.SetCredentials(map[string]plugins.Credential{keyID: {}, "other": {}, "set-on-standby": {Secret: "x"}})
	addresses, stop := frontendtest.Serve(t, p, engine)
	client := connect(t, addresses["sqs"])
	client.sendSigned(t, keyID, keySecret, 403)
	client.sendSigned(t, "set-on-standby", "x", 200)
	p.SetCredentials(map[string]plugins.Credential{"set-on-standby": {}, "set-on-primary": {Secret: "x"}})
	client.sendSigned(t, "set-on-standby", "x", 403)
	client.sendSigned(t, "set-on-primary", "x", 200)
	stop()

	addresses, _ = frontendtest.Serve(t, p, engine)
	client = connect(t, addresses["sqs"])
	client.sendSigned(t, keyID, keySecret, 403)
	client.sendSigned(t, "set-on-primary", "x", 200)
	p.SetCredentials(map[string]plugins.Credential{"set-on-primary": {}})
	client.sendSigned(t, "set-on-primary", "x", 403) // removing the last key does not turn off authentication
}

func TestDescribeReflectsReload(t *testing.T) {
	p := newTestPlugin(t, Config{SigningRegion: "eu-west-3"})
	for _, want := range []bool{false, true} {
		if got := p.Describe(); got != (Description{Account: "000000000000", Region: "eu-west-3", Signed: want, ARNPrefix: "arn:aws:sqs:eu-west-3:000000000000:"}) {
			t.Errorf("got %+v, want Signed=%v", got, want)
		}
		p.SetCredentials(map[string]plugins.Credential{keyID: {Secret: keySecret}})
	}
}

func TestRequestMetrics(t *testing.T) {
	start := func(c Config) (*peer, *prometheus.Registry) {
		registry := prometheus.NewRegistry()
		s := newTestServer(t, frontendtest.NewEngine(t), c, func(h *plugins.Host) { h.Metrics = registry })
		return connect(t, listen(t, s)), registry
	}
	check := func(registry *prometheus.Registry, want ...string) {
		t.Helper()
		families, err := registry.Gather()
		if err != nil || len(families) != 1 || families[0].GetName() != "request_seconds" {
			t.Fatalf("Gather = %v, %v; want only the request_seconds metric", families, err)
		}
		var got []string
		for _, m := range families[0].Metric {
			got = append(got, m.Label[0].GetValue()+"/"+m.Label[1].GetValue())
			if m.Histogram.GetSampleCount() != 1 || m.Histogram.GetSampleSum() <= 0 {
				t.Errorf("got the latency histogram %v, want one observation greater than zero", m)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("got labels %v, want %v", got, want)
		}
	}
	client, registry := start(Config{})
	for _, r := range []string{jsonRequest("ListQueues", "{}"), jsonRequest("FooBar", "{}"), jsonRequest("SendMessage", "{}"), "GET /health HTTP/1.1\r\nHost: h\r\n\r\n"} {
		if _, err := io.WriteString(client.conn, r); err != nil {
			t.Fatal(err)
		}
		readResponse(t, client.br)
	}
	check(registry, "ListQueues/", "SendMessage/AWS.SimpleQueueService.NonExistentQueue")

	client, registry = start(signedConfig())
	client.sendSigned(t, keyID, keySecret, 200)
	client.sendSigned(t, keyID, "wrong", 403)
	client.sendSigned(t, "unknown", "x", 403)
	check(registry, "SendMessage/", "Unauthenticated/InvalidClientTokenId", "Unauthenticated/SignatureDoesNotMatch")
}

func TestConnectionsAreTracked(t *testing.T) {
	tracked, untracked := make(chan plugins.Conn, 1), make(chan struct{})
	client := connect(t, listen(t, newTestServer(t, frontendtest.NewEngine(t), signedConfig(), func(h *plugins.Host) {
		h.Track = func(c plugins.Conn) (func(), error) {
			tracked <- c
			return func() { close(untracked) }, nil
		}
	})))
	client.sendSigned(t, keyID, keySecret, 200)
	client.sendSigned(t, "other", "wrong", 403)
	c := <-tracked
	if got := c.Info(); got.Principal.Name != keyID || got.Remote != client.conn.LocalAddr().String() {
		t.Errorf("Info() = %+v, want the signer and the client's address", got)
	}
	c.Close(errors.New("closed by the test"))
	select {
	case <-untracked:
	case <-time.After(time.Minute):
		t.Fatal("the closed connection is still tracked")
	}
	if _, err := client.br.ReadByte(); err == nil {
		t.Error("the connection is still open")
	}
}

type interceptorFunc func(core.Principal, *core.Message) error

func (f interceptorFunc) BeforePublish(_ context.Context, p core.Principal, _ *core.Target, m *core.Message) error {
	return f(p, m)
}

func TestPrincipalIsTheAccessKey(t *testing.T) {
	var user atomic.Value
	engine := frontendtest.NewEngine(t, frontendtest.WithPlugins(interceptorFunc(func(p core.Principal, _ *core.Message) error {
		user.Store(p.Name)
		return nil
	})))
	client := connect(t, listen(t, newTestServer(t, engine, signedConfig())))
	for _, k := range signedConfig().AccessKeys {
		client.sendSigned(t, k.ID, string(k.Secret), 200)
		if user.Load() != k.ID {
			t.Errorf("got principal %v, want %s", user.Load(), k.ID)
		}
	}
}

func TestInterceptorErrors(t *testing.T) {
	engine := frontendtest.NewEngine(t, frontendtest.WithPlugins(interceptorFunc(func(_ core.Principal, m *core.Message) error {
		switch string(m.Body) {
		case "bad":
			return errors.New("schema mismatch")
		case "panic":
			panic("a bug")
		}
		return nil
	})))
	client := connect(t, listen(t, newTestServer(t, engine, Config{AutoCreate: "messages"})))
	for body, want := range map[string]string{"bad": "^400 .*InvalidParameterValue.*schema mismatch", "panic": "^500 .*InternalFailure"} {
		if err := client.Send("q", []byte(body)); !regexp.MustCompile(want).MatchString(fmt.Sprint(err)) {
			t.Errorf("sending the body %s returned %v, want an error that matches %s", body, err, want)
		}
	}
	// Batch entries can fail at two stages. The frontend rejects empty bodies and passes the other entries to the core.
	// There, the interceptor rejects the "bad" ones.
	//
	// An entry's position in the core's batch therefore differs from its position in the request. Each result must
	// still have the ID of the correct entry.
	for _, bodies := range [][]string{{"", "bad", "ok1", "bad", "bad", "", "ok2", "bad"}, {"bad", "bad"}} {
		var entries []map[string]string
		for i, body := range bodies {
			entries = append(entries, map[string]string{"Id": strconv.Itoa(i), "MessageBody": body})
		}
		var out struct {
			Successful, Failed []struct {
				ID              int `json:"Id,string"`
				MessageID, Code string
				SenderFault     bool
			}
			Messages []struct{ MessageID, Body string }
		}
		if err := errors.Join(
			client.do("SendMessageBatch", map[string]any{"QueueUrl": "q", "Entries": entries}, &out),
			client.do("ReceiveMessage", map[string]any{"QueueUrl": "q", "MaxNumberOfMessages": 10}, &out),
		); err != nil || len(out.Successful)+len(out.Failed) != len(bodies) || len(out.Messages) != len(out.Successful) {
			t.Fatalf("got %+v, error %v; want one result per entry and one message per successful entry", out, err)
		}
		for i, e := range out.Successful {
			if m := out.Messages[i]; m.MessageID != e.MessageID || m.Body != bodies[e.ID] || !strings.HasPrefix(m.Body, "ok") {
				t.Errorf("successful entry %+v does not match the received message %+v", e, m)
			}
		}
		for _, e := range out.Failed {
			if want := map[string]string{"": "EmptyValue", "bad": "InvalidParameterValue"}[bodies[e.ID]]; e.Code != want || !e.SenderFault {
				t.Errorf("got the failed batch entry %+v, want code %q and SenderFault set", e, want)
			}
		}
	}
}

func TestCreateQueueRejectsKindMismatch(t *testing.T) {
	engine := frontendtest.NewEngine(t)
	client := engine.Client(core.Principal{})
	for name, kind := range map[string]settings.QueueKind{"a": settings.KindFIFO, "a.fifo": settings.KindStandard} {
		if _, _, err := client.Declare(t.Context(), name, settings.DefaultQueueConfig(kind)); err != nil {
			t.Fatal(err)
		}
	}
	address := listen(t, newTestServer(t, engine, Config{}))
	for _, in := range []string{`{"QueueName":"a"}`, `{"QueueName":"a.fifo","Attributes":{"FifoQueue":"true"}}`} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := io.WriteString(conn, jsonRequest("CreateQueue", in)); err != nil {
			t.Fatal(err)
		}
		res, body := readResponse(t, bufio.NewReader(conn))
		if res.StatusCode != http.StatusBadRequest || !strings.Contains(body, "different value for attribute FifoQueue") {
			t.Errorf("CreateQueue %s returned %d %s, want an error", in, res.StatusCode, body)
		}
	}
}
