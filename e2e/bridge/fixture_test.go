// Package bridge tests bridges between broker processes. Only a smoke test runs without LEASEMQ_CONFORMANCE=1.
package bridge

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/bridge"
)

const (
	waitTimeout  = 2 * time.Minute // time limit for any wait; only a hang should exceed it
	pollInterval = 50 * time.Millisecond
	maxBatch     = 100 // messages per request to the admin API
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// conformanceOnly skips a slow test unless LEASEMQ_CONFORMANCE is 1.
func conformanceOnly(t *testing.T) {
	t.Helper()
	if os.Getenv("LEASEMQ_CONFORMANCE") != "1" {
		t.Skip("run make conformance, or set LEASEMQ_CONFORMANCE=1")
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// await polls until check returns nil.
func await(t testing.TB, what string, check func() error) {
	t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s: %v", what, err)
		}
		time.Sleep(pollInterval)
	}
}

// configFile writes a configuration file and returns its path.
func configFile(t testing.TB, format string, args ...any) string {
	path := filepath.Join(t.TempDir(), "broker.yaml")
	must(t, os.WriteFile(path, fmt.Appendf(nil, format, args...), 0o600))
	return path
}

// site is a standalone broker. Its directory and addresses are known before it starts, and stay the same across restarts.
type site struct {
	api
	node  *harness.Node     // the latest process
	addrs map[string]string // by listener: sqs, stomp, mqtt, openwire, amqp and admin
	dir   string
}

func newSite(t testing.TB) *site {
	s := &site{addrs: map[string]string{}, dir: t.TempDir()}
	listeners := []string{"sqs", "stomp", "mqtt", "openwire", "amqp", "admin"}
	for i, address := range clustertest.FreeAddresses(t, len(listeners)) {
		s.addrs[listeners[i]] = address
	}
	s.api = api{t: t, addr: s.addrs["admin"]}
	return s
}

// start starts or restarts the broker with a formatted configuration. If the test fails, it prints the broker's log.
func (s *site) start(format string, args ...any) *site {
	s.t.Helper()
	ports := filepath.Join(s.t.TempDir(), "ports.json")
	command := []string{
		os.Getenv(harness.BrokerVariable), "serve", "--config", configFile(s.t, format, args...), "--data", s.dir, "--ports-file", ports,
		"--frontends", "sqs,stomp,mqtt,openwire,amqp", "--stomp-ws-listen", "", "--mqtt-ws-listen", "", "--log-level", "warn",
	}
	for listener, address := range s.addrs {
		command = append(command, "--"+listener+"-listen", address)
	}
	node := harness.SpawnCommand(s.t, command)
	s.t.Cleanup(func() {
		if s.t.Failed() {
			s.t.Logf("log of the broker at %s:\n%s", s.addr, node.Log)
		}
	})
	node.AwaitListeners(ports)
	s.node = node
	await(s.t, "the broker to be ready", func() error { return s.call("GET /readyz", nil, nil) })
	return s
}

// remoteURL returns the URL under which a bridge reaches a listener of the protocol amqp, mqtt or sqs.
func remoteURL(protocol, address string) string {
	if protocol == "sqs" {
		return "sqs://us-east-1?endpoint=http://" + address
	}
	return protocol + "://" + address
}

// api is a client of a broker's admin API.
type api struct {
	t     testing.TB
	addr  string
	token string // optional
}

// call makes a request such as "GET /api/v1/queues". The bodies in and out are optional.
func (a api) call(request string, in, out any) error {
	var payload []byte
	if in != nil {
		payload, _ = json.Marshal(in) // the tests pass only plain data
	}
	method, path, _ := strings.Cut(request, " ")
	req, err := http.NewRequestWithContext(a.t.Context(), method, "http://"+a.addr+path, bytes.NewReader(payload))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	if a.token != "" {
		req.Header.Set("Authorization", "Bearer "+a.token)
	}
	res, err := (&http.Client{Timeout: waitTimeout, Transport: harness.Operator().Transport}).Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	switch {
	case err == nil && res.StatusCode >= http.StatusMultipleChoices:
		return fmt.Errorf("%s: %w", request, &harness.StatusError{Status: res.StatusCode, Body: string(body)})
	case err == nil && out != nil:
		return json.Unmarshal(body, out)
	}
	return err
}

// numbered returns n messages whose bodies are the numbers from first on.
func numbered(first, n int) []adminapi.NewMessage {
	messages := make([]adminapi.NewMessage, n)
	for i := range messages {
		messages[i].Body = strconv.Itoa(first + i)
	}
	return messages
}

// send sends messages to a queue, in order.
func (a api) send(queue string, messages []adminapi.NewMessage) {
	a.t.Helper()
	for batch := range slices.Chunk(messages, maxBatch) {
		must(a.t, a.call("POST /api/v1/queues/"+queue+"/messages", adminapi.PublishRequest{Messages: batch}, nil))
	}
}

// publish publishes messages to a topic, in order.
func (a api) publish(topic string, messages []adminapi.NewMessage) {
	a.t.Helper()
	for batch := range slices.Chunk(messages, maxBatch) {
		must(a.t, a.call("POST /api/v1/topics/messages", map[string]any{"topic": topic, "messages": batch}, nil))
	}
}

// stats returns a queue's counts. It waits until the queue exists and has a primary.
func (a api) stats(queue string) adminapi.Stats {
	a.t.Helper()
	var q adminapi.Queue
	await(a.t, "the queue "+queue, func() error { return a.call("GET /api/v1/queues/"+url.PathEscape(queue), nil, &q) })
	return q.Stats
}

// awaitMessages waits until a queue holds exactly n messages.
func (a api) awaitMessages(queue string, n int) {
	a.t.Helper()
	await(a.t, fmt.Sprintf("%d messages in %s", n, queue), func() error {
		if stats := a.stats(queue); stats.Messages != int64(n) {
			links, _ := a.links()
			return fmt.Errorf("it has %+v; links: %+v", stats, links)
		}
		return nil
	})
}

// peek returns all messages of a queue in the order of their arrival, without receiving them.
func (a api) peek(queue string) (all []adminapi.Message) {
	a.t.Helper()
	for after := ""; ; {
		var page adminapi.MessageList
		must(a.t, a.call(fmt.Sprintf("GET /api/v1/queues/%s/messages?limit=%d&after=%s", queue, maxBatch, url.QueryEscape(after)), nil, &page))
		if all, after = append(all, page.Messages...), page.Next; after == "" {
			return all
		}
	}
}

// links returns the status of the bridge's links.
func (a api) links() ([]bridge.Status, error) {
	var out struct{ Links []bridge.Status }
	err := a.call("GET /api/v1/plugins/bridge/links", nil, &out)
	return out.Links, err
}

// awaitLinks waits until the bridge has links, and each is in one of the given states.
func (a api) awaitLinks(states ...string) (links []bridge.Status) {
	a.t.Helper()
	await(a.t, fmt.Sprintf("all links to be %v", states), func() (err error) {
		links, err = a.links()
		if len(links) == 0 || slices.ContainsFunc(links, func(s bridge.Status) bool { return !slices.Contains(states, s.State) }) {
			return fmt.Errorf("links %+v, error %v", links, err)
		}
		return nil
	})
	return links
}
