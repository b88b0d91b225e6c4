package stomp

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// passwordAuth accepts any user with the password "of-USER".
type passwordAuth struct{}

func (passwordAuth) Authenticate(_ context.Context, c plugins.Credentials) (core.Principal, error) {
	if c.Password != "of-"+c.User {
		return core.Principal{}, plugins.ErrSkip
	}
	return core.Principal{Name: c.User}, nil
}

// TestTranscripts runs the scripts in testdata against a real frontend and engine, in fake time. After each
// command it prints the frames that each client received, one per line, and "closed" on disconnect.
//
//	CLIENT                     sends the input as a frame, expanding ^@ to NUL and escaped CRs
//	drop CLIENT ...            closes the connection without DISCONNECT
//	advance DURATION           advances the clock
//	declare QUEUE [OPTION ...]
//	delete QUEUE
//	bind FILTER QUEUE [reliable | unreliable]
//	put QUEUE [OPTION ...]     sends the input as an SQS message
//	publish TOPIC [OPTION ...] publishes the input as an MQTT message; +NAME=VALUE sets a property
//	take QUEUE                 receives and deletes one message through the core
//	stats QUEUE
//	server [OPTION ...]        restarts the server with these options
//	all-headers                shows the default expires and priority headers from now on
//	drain                      stops the server
//	acl                        installs the input as the ACL
//
// Message IDs and temporary destination tokens appear as [id N] in both input and output.
func TestTranscripts(t *testing.T) {
	runTranscripts(t, func(t *testing.T, tune func(*core.Options)) (_, _ *core.Engine) { return newEngine(t, tune), nil })
}

// runTranscripts runs each script with a new broker. If that broker is sharded, the script's own commands use its home
// shard.
func runTranscripts(t *testing.T, open func(*testing.T, func(*core.Options)) (engine, home *core.Engine)) {
	paths, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(paths) == 0 {
		t.Fatalf("no transcripts: %v", err)
	}
	for _, path := range paths {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txt"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, began := &fixture{t: t, clients: map[string]*client{}}, time.Now()
				w.engine, w.home = open(t, func(o *core.Options) { usertest.Of(o).Access = w.access.Load })
				w.client, w.startup = cmp.Or(w.home, w.engine).Client(core.Principal{Broker: true}), time.Since(began)
				defer w.stop()
				datadriven.RunTest(t, path, w.run)
			})
		})
	}
}

// fixture is a server and its clients.
type fixture struct {
	t       *testing.T
	access  atomic.Pointer[access.Policy]
	engine  *core.Engine  // serves the STOMP clients
	home    *core.Engine  // the home shard, if it is not engine
	startup time.Duration // fake time that passed before the script began
	client  *core.Client
	ln      *frontendtest.PipeListener
	cancel  context.CancelFunc
	served  chan error
	clients map[string]*client
	ids     []string
	options []datadriven.CmdArg // arguments of the script's most recent "server" command

	allHeaders bool
}

func (w *fixture) start(tune ...func(*Plugin)) {
	var buffer configs.Queue
	for _, a := range w.options {
		tune = append(tune, func(p *Plugin) { setOption(w.t, p, &buffer, a) })
	}
	p := newPlugin(w.t, tune...)
	limitBuffers(w.t, cmp.Or(w.home, w.engine), buffer)
	ctx, cancel := context.WithCancel(context.Background())
	w.ln, w.cancel, w.served = frontendtest.NewPipeListener(), cancel, make(chan error, 1)
	go func() {
		w.served <- p.Serve(ctx, plugins.BrokerFor(p, w.engine), map[string]net.Listener{"stomp": w.ln})
	}()
}

// stop drains the server and returns how long that took.
func (w *fixture) stop() time.Duration {
	if w.cancel == nil {
		return 0
	}
	start := time.Now()
	w.cancel()
	if err := <-w.served; err != nil {
		w.t.Errorf("serve: %v", err)
	}
	w.cancel = nil
	return time.Since(start)
}

func (w *fixture) run(t *testing.T, d *datadriven.TestData) string {
	out := w.command(t, d)
	synctest.Wait()
	for _, name := range sortedKeys(w.clients) {
		out += w.clients[name].show(name)
		if w.clients[name].closed {
			delete(w.clients, name)
		}
	}
	out = clockTimestamps.ReplaceAllStringFunc(w.normalize(out), func(header string) string {
		ms, _ := strconv.ParseInt(strings.TrimPrefix(header, "timestamp:"), 10, 64)
		return fmt.Sprint("timestamp:", ms-w.startup.Milliseconds())
	})
	// One commit causes both a frame's RECEIPT and the resulting deliveries, so either can be written first.
	if causesDelivery.MatchString(d.Input) && !endsOrStartsDelivery.MatchString(d.Input) && messagesLast(out) == messagesLast(d.Expected) {
		return d.Expected
	}
	return out
}

var (
	causesDelivery       = regexp.MustCompile(`(?m)^(SEND|COMMIT|ACK|NACK)$`)
	endsOrStartsDelivery = regexp.MustCompile(`(?m)^(SUBSCRIBE|UNSUBSCRIBE|DISCONNECT)$`)
)

// messagesLast moves each RECEIPT line ahead of the MESSAGE lines that directly precede it.
func messagesLast(out string) string {
	lines := strings.Split(out, "\n")
	for i := range lines {
		for j := i; j > 0 && strings.Contains(lines[j], ": RECEIPT ") && subscriptions.MatchString(lines[j-1]); j-- {
			lines[j-1], lines[j] = lines[j], lines[j-1]
		}
	}
	return strings.Join(lines, "\n")
}

// clockTimestamps matches the timestamp headers that come from the fake clock.
var clockTimestamps = regexp.MustCompile(`timestamp:9\d{11}\b`)

func sortedKeys[V any](m map[string]V) []string {
	var keys []string
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

func (w *fixture) command(t *testing.T, d *datadriven.TestData) string {
	if w.cancel == nil && d.Cmd != "server" {
		w.start()
	}
	switch d.Cmd {
	case "server":
		w.stop()
		synctest.Wait()
		clear(w.clients)
		w.options = d.CmdArgs
		w.start()
	case "advance":
		span, err := time.ParseDuration(d.CmdArgs[0].Key)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(span) // fake time
	case "drop":
		for _, a := range d.CmdArgs {
			c := w.clients[a.Key]
			if c == nil {
				return a.Key + " is closed already\n"
			}
			_ = c.conn.Close()
			delete(w.clients, a.Key)
		}
	case "all-headers":
		w.allHeaders = true
	case "drain":
		if took := w.stop(); took > time.Second {
			t.Fatalf("server shutdown took %v, want at most 1s", took)
		}
	case "acl":
		p, err := access.Parse(strings.NewReader(d.Input))
		if err != nil {
			t.Fatal(err)
		}
		w.access.Store(p)
		w.engine.Reauthorize()
		if w.home != nil {
			w.home.Reauthorize()
		}
	case "declare":
		return w.declare(d)
	case "delete":
		if err := w.client.Delete(t.Context(), d.CmdArgs[0].Key); err != nil {
			return err.Error() + "\n"
		}
	case "bind":
		b := core.Binding{Filter: d.CmdArgs[0].Key, Queue: d.CmdArgs[1].Key}
		if len(d.CmdArgs) > 2 {
			b.Options.Accept = map[string]core.Accept{"reliable": core.AcceptReliable, "unreliable": core.AcceptUnreliable}[d.CmdArgs[2].Key]
		}
		if err := w.client.Bind(t.Context(), b); err != nil {
			return err.Error() + "\n"
		}
	case "put":
		return w.put(d)
	case "publish":
		return w.publish(d)
	case "take":
		return w.take(d.CmdArgs[0].Key)
	case "stats":
		st, err := w.client.Stats(t.Context(), d.CmdArgs[0].Key)
		if err != nil {
			return err.Error() + "\n"
		}
		return fmt.Sprintf("messages=%d ready=%d in-flight=%d delayed=%d\n", st.Messages, st.Ready, st.InFlight, st.Delayed)
	default:
		w.send(d.Cmd, d.Input)
	}
	return ""
}

// limitBuffers installs a policy for all non-durable subscriptions and temporary queues.
func limitBuffers(t *testing.T, e *core.Engine, limits configs.Queue) {
	t.Helper()
	policies, err := queuesettings.CompilePolicies([]configs.Policy{{Match: ">", ApplyTo: []string{"non-durable", "temporary"}, Queue: limits}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	e.SetPolicies(policies)
}

func setOption(t *testing.T, p *Plugin, buffer *configs.Queue, a datadriven.CmdArg) {
	switch a.Key {
	case "no-auto-create":
		p.host.Protocols.AutoCreate = "never"
	case "ack-timeout":
		p.host.Protocols.AckTimeout, _ = time.ParseDuration(a.Vals[0])
	case "prefetch":
		p.config.Prefetch, _ = strconv.Atoi(a.Vals[0])
	case "topic-messages":
		n, _ := strconv.ParseInt(a.Vals[0], 10, 64)
		buffer.MaxMessages = &n
	case "drop-oldest":
		buffer.Overflow = a.Key
	case "close-slow":
		buffer.Overflow = "close"
	case "users":
		p.host = plugintest.NewHost(passwordAuth{})
	case "populate-user-id":
		p.host.Protocols.PopulateUserID = true
	case "schedule-zone":
		p.host.Protocols.ScheduleZone = a.Vals[0]
	case "nack-dead":
		p.config.Nack = "dead-letter"
	default:
		t.Fatalf("unknown option %s", a.Key)
	}
}

func (w *fixture) declare(d *datadriven.TestData) string {
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	for _, a := range d.CmdArgs[1:] {
		switch a.Key {
		case "fifo":
			cfg = settings.DefaultQueueConfig(settings.KindFIFO)
		case "priority":
			cfg.Kind = settings.KindPriority
		case "dlq":
			cfg.Redelivery.DeadLetterQueue = a.Vals[0]
		case "max-receives":
			cfg.Redelivery.MaxReceives, _ = strconv.Atoi(a.Vals[0])
		case "prefetch":
			cfg.Prefetch, _ = strconv.Atoi(a.Vals[0])
		case "max-messages":
			cfg.MaxMessages, _ = strconv.ParseInt(a.Vals[0], 10, 64)
		}
	}
	if _, _, err := w.client.Declare(w.t.Context(), d.CmdArgs[0].Key, cfg); err != nil {
		return err.Error() + "\n"
	}
	return ""
}

func (w *fixture) put(d *datadriven.TestData) string {
	m := core.Message{Body: []byte(d.Input), Origin: core.OriginSQS}
	for _, a := range d.CmdArgs[1:] {
		switch a.Key {
		case "group":
			m.Group = a.Vals[0]
		case "dedup":
			m.DedupID = a.Vals[0]
		default:
			name, kind, _ := strings.Cut(a.Key, "/")
			m.Attributes = append(m.Attributes, core.Attribute{Name: name, Type: kind, Value: []byte(a.Vals[0])})
		}
	}
	if _, err := w.client.Publish(w.t.Context(), d.CmdArgs[0].Key, []core.Message{m}, nil); err != nil {
		return err.Error() + "\n"
	}
	return ""
}

func (w *fixture) publish(d *datadriven.TestData) string {
	m := core.Message{Body: []byte(d.Input), Origin: core.OriginMQTT}
	for _, a := range d.CmdArgs[1:] {
		value, err := strconv.Unquote(`"` + a.Vals[0] + `"`)
		if err != nil {
			w.t.Fatalf("invalid publish option %s: %v", a, err)
		}
		switch name, isProperty := strings.CutPrefix(a.Key, "+"); {
		case name == "content-type":
			m.ContentType = value
		case name == "ttl":
			m.TTL, _ = time.ParseDuration(value)
			m.TTL -= w.startup // keeps the expires header the same however long the broker took to start
		case isProperty:
			m.Attributes = append(m.Attributes, core.Attribute{Kind: core.AttributeProperty, Name: name, Value: []byte(value)})
		default:
			m.Attributes = append(m.Attributes, core.Attribute{Name: name, Type: "String", Value: []byte(value)})
		}
	}
	_, err := w.client.PublishTopic(w.t.Context(), core.TopicPublish{Topic: d.CmdArgs[0].Key, Messages: []core.Message{m}}, nil)
	if err != nil {
		return err.Error() + "\n"
	}
	return ""
}

func (w *fixture) take(queue string) string {
	got, err := w.client.Receive(w.t.Context(), queue, core.ReceiveOptions{Max: 1}, nil)
	if err != nil || len(got) == 0 {
		return fmt.Sprintf("nothing (%v)\n", err)
	}
	errs, err := w.client.Settle(w.t.Context(), queue, []core.Settlement{{Receipt: got[0].Receipt}}, nil)
	if err = errors.Join(append(errs, err)...); err != nil {
		return err.Error() + "\n"
	}
	return fmt.Sprintf("topic=%q %s\n", got[0].Topic, got[0].Body)
}

// send writes text from the named client, dialing first if necessary.
func (w *fixture) send(name, text string) {
	c := w.clients[name]
	if c == nil {
		c = &client{conn: w.ln.Dial(w.t)}
		w.clients[name] = c
		go c.read()
	}
	text = ackIDs.ReplaceAllString(w.resolve(text), "${1}"+c.session()+"-$2")
	text = strings.NewReplacer("^@", "\x00", `\r`, "\r", `\x04`, "\x04", `\x10`, "\x10", `\x16`, "\x16").Replace(text)
	if !strings.HasSuffix(text, "\x00") {
		if last := text[strings.LastIndexByte(text, 0)+1:]; !strings.Contains(last, "\n\n") {
			text += "\n\n"
		}
		text += "\x00"
	}
	_, _ = io.WriteString(c.conn, text) // a failure appears as "closed" in the output
}

var placeholder = regexp.MustCompile(`\[id (\d+)\]`)

func (w *fixture) resolve(s string) string {
	return placeholder.ReplaceAllStringFunc(s, func(p string) string {
		n, _ := strconv.Atoi(placeholder.FindStringSubmatch(p)[1])
		if n > len(w.ids) {
			return p // the server has not sent this ID yet
		}
		return w.ids[n-1]
	})
}

var (
	sessions = regexp.MustCompile(`session:[0-9a-f-]{36}`)
	// An ack ID starts with the first characters of the session ID, which differ between runs. This pattern matches
	// those characters, so that they can be removed from transcripts.
	sessionsOfAcks = regexp.MustCompile(`(ack:)[0-9a-f]{8}-`)
	ackIDs         = regexp.MustCompile(`(?m)^(id:)(\d+-\d+)$`)
	// Almost every MESSAGE ends with the default expiry and priority. Transcripts omit them.
	defaultHeaders = regexp.MustCompile(`(timestamp:\d+)( expires:0)?( priority:[04])?`)
	timestamps     = regexp.MustCompile(`timestamp:\d{13}`)
	uuids          = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}|\b[0-9a-f]{32}\b`)
)

// normalize replaces values that differ between runs with placeholders.
func (w *fixture) normalize(s string) string {
	s = sessionsOfAcks.ReplaceAllString(s, "$1")
	if !w.allHeaders {
		s = defaultHeaders.ReplaceAllString(s, "$1")
	}
	s = sessions.ReplaceAllString(s, "session:[session]")
	s = timestamps.ReplaceAllString(s, "timestamp:[time]")
	return uuids.ReplaceAllStringFunc(s, func(id string) string {
		i := slices.Index(w.ids, id)
		if i < 0 {
			i = len(w.ids)
			w.ids = append(w.ids, id)
		}
		return fmt.Sprintf("[id %d]", i+1)
	})
}

// client is one connection.
type client struct {
	conn net.Conn

	mu     sync.Mutex
	got    []byte
	err    error
	closed bool
	name   string // start of the session ID, as used in ack IDs
}

// session returns the prefix of this connection's ack IDs.
func (c *client) session() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.name
}

func (c *client) read() {
	buf := make([]byte, 64<<10)
	for {
		n, err := c.conn.Read(buf)
		c.mu.Lock()
		c.got = append(c.got, buf[:n]...)
		if _, after, ok := bytes.Cut(buf[:n], []byte("\nsession:")); ok && c.name == "" {
			c.name = string(after[:sessionBytes])
		}
		c.err = err
		c.mu.Unlock()
		if err != nil {
			_ = c.conn.Close()
			return
		}
	}
}

var subscriptions = regexp.MustCompile(`^\w+: MESSAGE subscription:(\S+)`)

// sortMessages sorts consecutive MESSAGE frames by subscription, because the order across subscriptions is
// not deterministic.
func sortMessages(lines []string) {
	of := func(line string) string {
		if m := subscriptions.FindStringSubmatch(line); m != nil {
			return m[1]
		}
		return ""
	}
	for from := 0; from < len(lines); {
		to := from
		for to < len(lines) && of(lines[to]) != "" {
			to++
		}
		slices.SortStableFunc(lines[from:to], func(a, b string) int { return strings.Compare(of(a), of(b)) })
		from = to + 1
	}
}

// show formats the frames received since the last call, one per line.
func (c *client) show(name string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var b strings.Builder
	var lines []string
	beats := 0
	for len(c.got) > 0 {
		if c.got[0] == '\n' {
			c.got = c.got[1:]
			beats++
			continue
		}
		text, rest, _ := strings.Cut(string(c.got), "\x00")
		c.got = []byte(strings.TrimPrefix(rest, "\n"))
		head, body, _ := strings.Cut(text, "\n\n")
		line := fmt.Sprintf("%s: %s", name, strings.ReplaceAll(head, "\n", " "))
		if body != "" {
			line += " | " + strings.ReplaceAll(body, "\n", "\\n")
		}
		lines = append(lines, line+"\n")
	}
	sortMessages(lines)
	b.WriteString(strings.Join(lines, ""))
	if beats > 0 {
		fmt.Fprintf(&b, "%s: %d heart-beats\n", name, beats)
	}
	if c.err != nil && !c.closed {
		c.closed = true
		fmt.Fprintf(&b, "%s: closed\n", name)
	}
	return b.String()
}
