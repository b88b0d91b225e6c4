package sqs

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
)

// TestTranscripts runs the scripts in testdata against a real server and engine in fake time.
//
// Request commands print the status, selected headers and the body:
//
//	json ACTION            AWS JSON request; the input is the body
//	query ACTION [PATH]    Query request; the input has one parameter per line
//	get PATH               GET request; the input has one parameter per line
//	post PATH              POST request; the input is the body
//	start NAME COMMAND     sends a request on a new connection without waiting
//	finish NAME            waits for the response to a started request
//	publish TOPIC QUEUE    binds the queue to the topic and publishes the input with MQTT properties
//	advance DURATION       advances the clock
//	server [OPTION ...]    restarts the server with additional options
//	drain                  stops the server
//
// Extra NAME=VALUE arguments set request headers or message properties. In both input and output, [id N],
// [handle N] and [task N] stand for message IDs, receipt handles and move task handles.
func TestTranscripts(t *testing.T) {
	startServerDate()
	paths, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(paths) == 0 {
		t.Fatalf("no transcripts: %v", err)
	}
	for _, path := range paths {
		name := strings.TrimSuffix(filepath.Base(path), ".txt")
		ranCases.run(t, "transcript "+name, name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runTranscript(t, path) })
		})
	}
}

func runTranscript(t *testing.T, path string) {
	log, err := os.CreateTemp(t.TempDir(), "log")
	if err != nil {
		t.Fatal(err)
	}
	w := &fixture{t: t, engine: frontendtest.NewEngine(t), started: map[string]chan string{}}
	w.hostEdits = append(w.hostEdits, withLogger(slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelError}))))
	defer func() {
		w.stop()
		time.Sleep(11 * time.Second) // fasthttp's worker pool checks for shutdown every 10 s
		if b, _ := os.ReadFile(log.Name()); len(b) > 0 {
			t.Errorf("the server logged errors:\n%s", b)
		}
		_ = log.Close()
	}()
	datadriven.RunTest(t, path, w.run)
}

// fixture holds a server and its client connections.
type fixture struct {
	t           *testing.T
	config      Config
	hostEdits   []func(*plugins.Host)
	engine      *core.Engine
	injectedErr error // error to inject into publish, receive and settle
	ln          *frontendtest.PipeListener
	cancel      context.CancelFunc
	served      chan error
	conn        net.Conn
	reader      *bufio.Reader
	started     map[string]chan string
	ids         placeholders
	handles     placeholders
	tasks       placeholders
}

func (w *fixture) start() {
	s := newTestServer(w.t, w.engine, w.config, w.hostEdits...)
	if w.injectedErr != nil {
		(&stubMessages{err: w.injectedErr}).install(w.t, s, "q")
	}
	ctx, cancel := context.WithCancel(context.Background())
	w.ln, w.cancel, w.served = frontendtest.NewPipeListener(), cancel, make(chan error, 1)
	go func() { w.served <- s.serve(newGate(ctx, s), w.ln) }()
}

// stop drains the server and returns how long that took.
func (w *fixture) stop() time.Duration {
	if w.cancel == nil {
		return 0
	}
	start := time.Now()
	w.cancel()
	if err := <-w.served; err != nil {
		w.t.Errorf("the server stopped with an error: %v", err)
	}
	if w.conn != nil {
		_ = w.conn.Close()
	}
	w.cancel, w.conn = nil, nil
	return time.Since(start)
}

func (w *fixture) run(t *testing.T, d *datadriven.TestData) string {
	if d.Cmd == "server" {
		w.stop()
		for _, a := range d.CmdArgs {
			w.setOption(t, a)
		}
		w.start()
		return ""
	}
	if w.cancel == nil {
		w.start()
	}
	switch d.Cmd {
	case "advance":
		span, err := time.ParseDuration(d.CmdArgs[0].Key)
		if err != nil {
			t.Fatal(err)
		}
		// The server may close an idle connection while the clock advances. Close the connection now, so that the next
		// request opens a new one.
		if w.conn != nil {
			_ = w.conn.Close()
			w.conn = nil
		}
		time.Sleep(span) // fake time
		synctest.Wait()  // for the timers that end at the same instant
		return ""
	case "start":
		name := d.CmdArgs[0].Key
		done := make(chan string, 1)
		w.started[name] = done
		r := w.request(d.CmdArgs[1].Key, keys(d.CmdArgs[2:]), d.Input)
		conn := w.ln.Dial(t)
		go func() {
			defer conn.Close()
			done <- w.roundTrip(conn, bufio.NewReader(conn), r)
		}()
		synctest.Wait()
		return ""
	case "finish":
		start := time.Now()
		response := w.normalize(<-w.started[d.CmdArgs[0].Key])
		if took := time.Since(start); took > 0 {
			response = fmt.Sprintf("after %v\n%s", took.Round(time.Second), response)
		}
		return response
	case "publish":
		return w.publish(d)
	case "bind":
		if err := w.engine.Client(core.Principal{}).Bind(t.Context(), core.Binding{Filter: d.CmdArgs[0].Key, Queue: d.CmdArgs[1].Key}); err != nil {
			t.Fatal(err)
		}
		return ""
	case "unbind":
		if err := w.engine.Client(core.Principal{}).Unbind(t.Context(), d.CmdArgs[0].Key, d.CmdArgs[1].Key); err != nil {
			t.Fatal(err)
		}
		return ""
	case "drain":
		if took := w.stop(); took > time.Second {
			t.Fatalf("draining took %v, want at most 1s", took)
		}
		return ""
	}
	if w.conn == nil {
		w.conn = w.ln.Dial(t)
		w.reader = bufio.NewReader(w.conn)
	}
	return w.normalize(w.roundTrip(w.conn, w.reader, w.request(d.Cmd, keys(d.CmdArgs), d.Input)))
}

// publish publishes a message as the MQTT frontend would. Go string escapes such as \xNN are decoded.
func (w *fixture) publish(d *datadriven.TestData) string {
	m := core.Message{Body: unquote(w.t, d.Input), Origin: core.OriginMQTT}
	for _, a := range d.CmdArgs[2:] {
		value := unquote(w.t, strings.Join(a.Vals, ","))
		switch name, isProperty := strings.CutPrefix(a.Key, "+"); {
		case a.Key == "content-type":
			m.ContentType = string(value)
		case isProperty:
			m.Attributes = append(m.Attributes, core.Attribute{Kind: core.AttributeProperty, Name: name, Value: value})
		default:
			m.Attributes = append(m.Attributes, core.Attribute{Name: string(unquote(w.t, name)), Type: "String", Value: value})
		}
	}
	topic, client := d.CmdArgs[0].Key, w.engine.Client(core.Principal{})
	if err := client.Bind(w.t.Context(), core.Binding{Filter: topic, Queue: d.CmdArgs[1].Key}); err != nil {
		return err.Error()
	}
	got, err := client.PublishTopic(w.t.Context(), core.TopicPublish{Topic: topic, Messages: []core.Message{m}}, nil)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("queues=%d", got[0].Matched)
}

func unquote(t *testing.T, s string) []byte {
	text, err := strconv.Unquote(`"` + strings.TrimSuffix(s, "\n") + `"`)
	if err != nil {
		t.Fatalf("decode the escapes in %q: %v", s, err)
	}
	return []byte(text)
}

func keys(args []datadriven.CmdArg) (out []string) {
	for _, a := range args {
		out = append(out, a.String())
	}
	return out
}

func (w *fixture) setOption(t *testing.T, a datadriven.CmdArg) {
	switch a.Key {
	case "relaxed":
		w.config.Validation = "relaxed"
	case "strict":
		w.config.Validation = "aws"
	case "encode-payloads":
		w.config.MQTTPayload = "base64"
	case "auto-create":
		w.config.AutoCreate = "messages"
	case "always-create":
		w.config.AutoCreate = "always"
	case "longest-delay":
		w.config.MaxDelay = 365 * 24 * time.Hour
	case "url-base":
		w.config.URLBase = a.Vals[0]
	default:
		t.Fatalf("unknown option %s", a.Key)
	}
}

// request builds the HTTP request for a script's json, query, get or post command. TestTranscripts describes the
// commands.
func (w *fixture) request(kind string, args []string, input string) *http.Request {
	input = w.tasks.resolve(w.handles.resolve(w.ids.resolve(input)))
	method, path, body, header := "POST", "/", input, http.Header{}
	switch kind {
	case "json":
		header.Set("X-Amz-Target", "AmazonSQS."+args[0])
		header.Set("Content-Type", "application/x-amz-json-1.0")
	case "query":
		header.Set("Content-Type", "application/x-www-form-urlencoded; charset=utf-8")
		body = "Action=" + url.QueryEscape(args[0]) + "&Version=2012-11-05" + form(input)
		if len(args) > 1 {
			path = args[1]
		}
	case "get":
		method, path, body = "GET", args[0], ""
		if q := form(input); q != "" {
			path += "?" + q[1:]
		}
	case "post":
		path = args[0]
	default:
		w.t.Fatalf("unknown command %s", kind)
	}
	for _, a := range args[1:] {
		if name, value, ok := strings.Cut(a, "="); ok {
			header.Set(name, value)
		}
	}
	r, err := http.NewRequest(method, "http://sqs.test:9324"+path, strings.NewReader(body))
	if err != nil {
		w.t.Fatal(err)
	}
	r.Header = header
	return r
}

func form(input string) string {
	var b strings.Builder
	for line := range strings.Lines(input) {
		if line = strings.TrimSuffix(line, "\n"); line != "" {
			key, value, _ := strings.Cut(line, "=")
			b.WriteString("&" + key + "=" + url.QueryEscape(value))
		}
	}
	return b.String()
}

// roundTrip sends r and formats the response for the transcript.
func (w *fixture) roundTrip(conn net.Conn, br *bufio.Reader, r *http.Request) string {
	if err := r.Write(conn); err != nil {
		return "write: " + err.Error()
	}
	a, err := http.ReadResponse(br, r)
	if err != nil {
		return "read: " + err.Error()
	}
	body, err := io.ReadAll(a.Body)
	if err != nil {
		return "read: " + err.Error()
	}
	if a.Header.Get("x-amzn-RequestId") == "" {
		w.t.Errorf("the response lacks the x-amzn-RequestId header; headers: %v", a.Header)
	}
	out := strconv.Itoa(a.StatusCode)
	for _, h := range []string{"x-amzn-query-error", "Retry-After", "Connection"} {
		if v := a.Header.Get(h); v != "" {
			out += " " + h + ": " + v
		}
	}
	if a.Close {
		out += " (closes)"
	}
	wantType := "application/x-amz-json-1.0"
	if strings.HasPrefix(string(body), "<") {
		wantType = "text/xml"
	}
	if got := a.Header.Get("Content-Type"); got != wantType && len(body) > 0 {
		out += " Content-Type: " + got
	}
	return out + "\n" + string(body)
}

var (
	requestIDs = regexp.MustCompile(`<RequestId>[0-9a-f-]{36}</RequestId>`)
	uuids      = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}`)
	handleText = regexp.MustCompile(`AQ[A-Za-z0-9+/]{65}=`)
	sequences  = regexp.MustCompile(`\b0\d{19}\b`)
	taskText   = regexp.MustCompile(`eyJ0YXNrSWQi[A-Za-z0-9+/]{40,}=*`) // the prefix is the base64 encoding of {"taskId"
)

// normalize replaces values that vary between runs with placeholders.
func (w *fixture) normalize(s string) string {
	s = requestIDs.ReplaceAllString(s, "<RequestId>request</RequestId>")
	s = uuids.ReplaceAllStringFunc(s, func(id string) string { return w.ids.name("id", id) })
	s = taskText.ReplaceAllStringFunc(s, func(h string) string { return w.tasks.name("task", h) })
	s = handleText.ReplaceAllStringFunc(s, func(h string) string { return w.handles.name("handle", h) })
	return sequences.ReplaceAllString(s, "[sequence]")
}

// placeholders assigns a number to each distinct value, in order of first appearance.
type placeholders struct{ seen []string }

func (n *placeholders) name(kind, value string) string {
	for i, s := range n.seen {
		if s == value {
			return fmt.Sprintf("[%s %d]", kind, i+1)
		}
	}
	n.seen = append(n.seen, value)
	return fmt.Sprintf("[%s %d]", kind, len(n.seen))
}

var placeholder = regexp.MustCompile(`\[(id|handle|task) (\d+)\]`)

// resolve replaces placeholders with their values.
func (n *placeholders) resolve(s string) string {
	return placeholder.ReplaceAllStringFunc(s, func(p string) string {
		m := placeholder.FindStringSubmatch(p)
		i, err := strconv.Atoi(m[2])
		if err != nil || i > len(n.seen) || m[1] != kindOf(n.seen[i-1]) {
			return p
		}
		return n.seen[i-1]
	})
}

func kindOf(value string) string {
	switch {
	case uuids.MatchString(value):
		return "id"
	case taskText.MatchString(value):
		return "task"
	}
	return "handle"
}

// startServerDate starts the fasthttp goroutine that refreshes the Date header. Call it before synctest.Test.
//
// fasthttp starts that goroutine on the first request and never stops it. If the first request ran inside
// synctest.Test, the test would wait forever for the goroutine to exit.
func startServerDate() {
	near, far := net.Pipe()
	go func() {
		_, _ = near.Write([]byte("GET / HTTP/1.0\r\n\r\n"))
		_, _ = io.Copy(io.Discard, near)
	}()
	_ = fasthttp.ServeConn(far, func(rc *fasthttp.RequestCtx) { rc.SetStatusCode(204) })
	_ = near.Close()
}
