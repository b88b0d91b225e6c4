package mqtt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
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

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/internal/testing/mqtttest"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
	"github.com/leasemq/broker/storage"
)

func discardLogger() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

// TestScripts runs the transcripts in testdata against a real server and core, in fake time. Each script
// starts with "== NAME", followed by one command per line:
//
//	a> PACKET        client a sends a packet (see mqtttest.Encode), dialing first if needed
//	a> HEX 10 0c     client a sends raw bytes
//	a< PACKET        expect the next packet (see mqtttest.Format); $x matches any word, the same one
//	                 throughout; a PUBLISH may precede or follow a PUBACK, PUBREC or PUBCOMP
//	a<? PACKET       expect the packet anywhere among those received
//	a< closed        expect the connection to be closed
//	a< nothing       expect no further packets
//	a drops          close the connection without DISCONNECT
//	a stalls         stop reading until "a reads"
//	advance 10s      advance the clock
//	restart          restart the node gracefully
//	crash            restart the node, losing unsynced writes
//	outage 10s       stop the node for that long
//	option NAME=V    configure the server; see testNode.option
//	put QUEUE BODY [NAME=VALUE ...]   send as another protocol, to a queue or to topic:NAME;
//	                 "refused" expects the queue's forwarding rule to reject the message
//	take QUEUE BODY  receive and delete as another protocol
//	queue NAME N     expect N messages in the queue, or "none" if it must not exist
//	purge QUEUE, delete QUEUE
//	acl LINE; LINE   replace the ACL
//	hold N           let N session writes commit, then block commits until "release"
//	disk full        refuse to store messages until "disk free"; "disk limit" stands for storage.max_size,
//	                 and "disk heap" for node.memory_limit
//	declare QUEUE [TOPIC]  create a queue, optionally forwarding its messages to a topic
func TestScripts(t *testing.T) {
	tier.SlowRace(t)
	paths, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(paths) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txt"), func(t *testing.T) {
			for script := range strings.SplitSeq("\n"+string(text), "\n== ") {
				if name, lines, ok := strings.Cut(script, "\n"); ok && name != "" {
					t.Run(name, func(t *testing.T) {
						synctest.Test(t, func(t *testing.T) { runScript(t, lines) })
					})
				}
			}
		})
	}
}

func runScript(t *testing.T, script string) {
	w := &testNode{t: t, plugin: newTestPlugin(), fs: vfs.NewCrashableMem(), peers: map[string]*scriptPeer{}, vars: map[string]string{}}
	defer w.stop()
	for i, line := range strings.Split(script, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		if w.engine == nil && !strings.HasPrefix(line, "option ") {
			w.start()
		}
		if err := w.line(line); err != nil {
			t.Errorf("line %d: %s: %v", i+1, line, err)
			return
		}
	}
	synctest.Wait()
	for name, p := range w.peers {
		if rest := p.rest(); len(rest) > 0 {
			t.Errorf("%s received unexpected packets: %q", name, rest)
		}
	}
}

// testNode is a restartable broker with its scripted clients.
type testNode struct {
	t            *testing.T
	fs           *vfs.MemFS
	db           *storage.DB
	gate         *gate
	access       atomic.Pointer[access.Policy]
	engine       *core.Engine
	client       *core.Client
	plugin       *Plugin
	interceptors []core.Interceptor
	tracers      []core.Tracer
	ln           *frontendtest.PipeListener
	cancel       context.CancelFunc
	served       chan error
	peers        map[string]*scriptPeer
	vars         map[string]string

	buffer, stored configs.Queue // see sessionPolicies
	bodyBytes      int64
	quotas         quota.Policy
}

// gate wraps a core.Committer so that a script can pause commits.
type gate struct {
	core.Committer
	mu     sync.Mutex
	passes int // number of session record writes to let through before commits block
	// closed is nil while commits are allowed. Otherwise, commits wait until the release method closes this channel.
	closed chan struct{}
}

func (g *gate) hold(passes int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.passes, g.closed = passes, make(chan struct{})
}

// release unblocks waiting and future commits.
func (g *gate) release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed != nil {
		close(g.closed)
		g.closed = nil
	}
}

// step lets the waiting commit through, and blocks the next one.
func (g *gate) step() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.closed)
	g.closed = make(chan struct{})
}

// storesSession reports whether e writes a session record.
//
// The script command "hold N" lets N such writes through and then blocks commits. Counting all commits would be
// unreliable, because the total varies between runs.
func storesSession(e change.Edit) bool {
	return e.Kind == change.EditPutRecord && strings.Contains(string(e.Key), state.Prefix)
}

// Submit implements core.Committer.
func (g *gate) Submit(c *change.Change, done func(change.Pos, error)) {
	g.mu.Lock()
	closed := g.closed
	if slices.ContainsFunc(c.Edits, storesSession) {
		g.passes--
	}
	pass := closed == nil || g.passes >= 0
	g.mu.Unlock()
	if !pass {
		<-closed
	}
	g.Committer.Submit(c, done)
}

func (w *testNode) start() {
	var boot core.Boot
	var err error
	w.gate = &gate{}
	w.db, boot, err = storage.Open(storage.Options{
		Dir: "data", FS: w.fs, Logger: discardLogger(), Profile: storage.Profile{MemTableBytes: 1 << 20, CacheBytes: 4 << 20},
	})
	if err != nil {
		w.t.Fatal(err)
	}
	w.gate.Committer = w.db
	if w.engine, err = core.Open(core.Options{
		QueueDefaults: w.plugin.QueueDefaults, Policies: sessionPolicies(w.t, w.buffer, w.stored), BodyBytes: w.bodyBytes,
		Store: w.db, Committer: w.gate, Boot: boot, Logger: discardLogger(),
		Users:                 &usertest.Users{Access: w.access.Load, Limits: func() *quota.Policy { return &w.quotas }},
		ReservedQueuePrefixes: w.plugin.ReservedQueuePrefixes(), Interceptors: w.interceptors, Tracers: w.tracers,
	}); err != nil {
		w.t.Fatal(err)
	}
	w.client = w.engine.Client(core.Principal{Broker: true, Operator: true})
	ctx, cancel := context.WithCancel(context.Background())
	w.ln, w.cancel, w.served = frontendtest.NewPipeListener(), cancel, make(chan error, 1)
	go func() {
		w.served <- w.plugin.Serve(ctx, plugins.BrokerFor(w.plugin, w.engine), map[string]net.Listener{"mqtt": w.ln})
	}()
}

// stop shuts the node down gracefully.
func (w *testNode) stop() {
	if w.engine == nil {
		return
	}
	w.gate.release() // a failed script may have left commits blocked
	w.engine.Drain()
	w.cancel()
	if err := <-w.served; err != nil {
		w.t.Errorf("serve: %v", err)
	}
	if err := errors.Join(w.engine.Close(), w.db.Close()); err != nil {
		w.t.Error(err)
	}
	w.engine = nil
}

func (w *testNode) line(line string) error {
	name, rest, _ := strings.Cut(line, " ")
	words := strings.Fields(rest)
	if client, ok := strings.CutSuffix(name, ">"); ok {
		return w.send(client, rest)
	}
	if client, ok := strings.CutSuffix(name, "<?"); ok {
		return w.expectAny(client, rest)
	}
	if client, ok := strings.CutSuffix(name, "<"); ok {
		return w.expect(client, rest)
	}
	switch name {
	case "advance":
		span, err := time.ParseDuration(rest)
		time.Sleep(span) // fake time
		return err
	case "restart", "crash":
		fs := w.fs
		if name == "crash" {
			fs = w.fs.CrashClone(vfs.CrashCloneCfg{})
		}
		w.stop()
		w.fs = fs
		synctest.Wait()
		clear(w.peers)
		w.start()
		return nil
	case "outage":
		span, err := time.ParseDuration(rest)
		w.stop()
		time.Sleep(span) // fake time
		clear(w.peers)
		w.start()
		return err
	case "hold":
		n, err := strconv.Atoi(rest)
		w.gate.hold(n)
		return err
	case "release":
		w.gate.release()
		return nil
	case "disk":
		w.engine.BlockProducers(map[string]error{"full": core.ErrDiskFull, "limit": core.ErrStoreFull, "heap": core.ErrQuota}[rest])
		return nil
	case "option":
		return w.option(rest)
	case "acl":
		p, err := access.Parse(strings.NewReader(strings.ReplaceAll(rest, "; ", "\n")))
		w.access.Store(p)
		if w.engine != nil {
			w.engine.Reauthorize()
		}
		return err
	case "put", "take", "queue", "purge", "delete", "declare":
		synctest.Wait()
		return w.core(name, words)
	}
	if p := w.peers[name]; p != nil && rest == "drops" {
		_ = p.conn.Close()
		delete(w.peers, name)
		synctest.Wait()
		return nil
	} else if p != nil && rest == "stalls" {
		close(p.stalled)
		return nil
	} else if p != nil && rest == "reads" {
		p.stalled = make(chan struct{})
		go p.read(p.stalled)
		return nil
	}
	return errors.New("no such command")
}

func (w *testNode) option(text string) error {
	name, value, _ := strings.Cut(text, "=")
	number, _ := strconv.ParseInt(value, 10, 64)
	switch name {
	case "users":
		w.plugin.host = plugintest.NewHost(testHooks{})
	case "interceptor":
		w.interceptors = []core.Interceptor{testHooks{}}
	case "expiry":
		w.plugin.config.SessionExpiry, _ = time.ParseDuration(value)
	case "keepalive":
		w.plugin.config.MaxKeepAlive, _ = time.ParseDuration(value)
	case "receive":
		w.plugin.config.ReceiveMaximum = new(int(number))
	case "queue":
		w.buffer.MaxMessages = &number
	case "session":
		w.stored.MaxMessages = &number
	case "prefetch":
		w.buffer.Prefetch = new(int(number))
		w.stored.Prefetch = new(int(number))
	case "reject", "drop-oldest":
		w.stored.Overflow = name
	case "rate":
		w.quotas.Default[quota.PublishRate] = number
	case "retained":
		w.quotas.Default[quota.RetainedBytes] = number
	case "body":
		w.bodyBytes = number
	case "deny":
		w.plugin.config.DenySubscribe = append(w.plugin.config.DenySubscribe, value)
	default:
		return errors.New("no such option")
	}
	return nil
}

func (w *testNode) core(what string, words []string) error {
	ctx := w.t.Context()
	switch what {
	case "declare":
		cfg := settings.DefaultQueueConfig(settings.KindStandard)
		filter := ""
		for _, word := range words[1:] {
			switch name, value, _ := strings.Cut(word, "="); name {
			case "max":
				cfg.MaxMessages, _ = strconv.ParseInt(value, 10, 64)
			case "prefetch":
				cfg.Prefetch, _ = strconv.Atoi(value)
			case "dlq":
				cfg.Redelivery.DeadLetterQueue, cfg.Redelivery.MaxReceives = value, 2
			case "fifo":
				cfg = settings.DefaultQueueConfig(settings.KindFIFO)
			case "bound":
				filter = value
			default:
				cfg.Forwarding.PublishTopic = word
			}
		}
		_, _, err := w.client.Declare(ctx, words[0], cfg)
		if err == nil && filter != "" {
			err = w.client.Bind(ctx, core.Binding{Filter: filter, Queue: words[0]})
		}
		return err
	case "purge":
		return w.client.Purge(ctx, words[0])
	case "delete":
		return w.client.Delete(ctx, words[0])
	case "put":
		refused, retain := false, false
		m := core.Message{Body: []byte(words[1]), Origin: core.OriginSQS}
		for _, word := range words[2:] {
			name, value, _ := strings.Cut(word, "=")
			switch name {
			case "origin":
				m.Origin = core.OriginSTOMP
			case "ct":
				m.ContentType = value
			case "group":
				m.Group = value
				m.DedupID = words[1]
			case "retain":
				retain = true
			case "refused":
				refused = true
			default:
				m.Attributes = append(m.Attributes, core.Attribute{Name: name, Type: "String", Value: []byte(value)})
			}
		}
		if topic, ok := strings.CutPrefix(words[0], "topic:"); ok {
			_, err := w.client.PublishTopic(ctx, core.TopicPublish{Topic: topic, Retain: retain, Messages: []core.Message{m}}, nil)
			return err
		}
		_, err := w.client.Publish(ctx, words[0], []core.Message{m}, nil)
		if refused && errors.Is(err, core.ErrForward) {
			err = nil
		} else if refused {
			err = fmt.Errorf("got %v, want ErrForward", err)
		}
		return err
	case "take":
		got, err := w.client.Receive(ctx, words[0], core.ReceiveOptions{Max: 1, Visibility: time.Minute}, nil)
		if err != nil || len(got) == 0 || string(got[0].Body) != words[1] {
			return fmt.Errorf("received %v, error %v; want body %q", got, err, words[1])
		}
		_, err = w.client.Settle(ctx, words[0], []core.Settlement{{Receipt: got[0].Receipt}}, nil)
		return err
	}
	st, err := w.client.Stats(ctx, words[0])
	got := strconv.FormatInt(st.Messages, 10)
	if errors.Is(err, core.ErrNoQueue) {
		got, err = "none", nil
	}
	if err == nil && got != words[1] {
		err = fmt.Errorf("queue message count = %s, want %s", got, words[1])
	}
	return err
}

// scriptPeer is a client that collects packets in a background goroutine.
type scriptPeer struct {
	conn    net.Conn
	version byte

	mu      sync.Mutex
	got     []string
	closed  bool
	stalled chan struct{}
	buf     bytes.Buffer // used only by the reading goroutine
}

func (w *testNode) dial(name string) *scriptPeer {
	p := &scriptPeer{conn: w.ln.Dial(w.t), version: 4, stalled: make(chan struct{})}
	w.peers[name] = p
	go p.read(p.stalled)
	return p
}

func (p *scriptPeer) read(stalled chan struct{}) {
	chunk := make([]byte, 64<<10)
	for {
		n, err := p.conn.Read(chunk)
		p.buf.Write(chunk[:n])
		for {
			text, size := mqtttest.Format(p.buf.Bytes(), p.version)
			if size == 0 {
				break
			}
			p.buf.Next(size)
			p.mu.Lock()
			p.got = append(p.got, text)
			p.mu.Unlock()
		}
		if err != nil {
			p.mu.Lock()
			p.closed = true
			p.mu.Unlock()
			return
		}
		select {
		case <-stalled:
			return
		default:
		}
	}
}

func (p *scriptPeer) rest() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.got
}

func (w *testNode) send(client, text string) error {
	p := w.peers[client]
	if p == nil || p.finished() {
		p = w.dial(client)
	}
	for name, value := range w.vars {
		text = strings.ReplaceAll(text, "$"+name, value)
	}
	b, err := mqtttest.Encode(text, &p.version)
	if err != nil {
		return err
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = p.conn.Write(b) // fails if the server has closed the connection
	}()
	synctest.Wait()
	return nil
}

func (p *scriptPeer) finished() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.closed && len(p.got) == 0
}

func (w *testNode) expect(client, want string) error {
	synctest.Wait()
	p := w.peers[client]
	if p == nil {
		return errors.New("client is not connected")
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	got, at := "nothing", 0
	switch {
	case len(p.got) > 0:
		at = p.next(want)
		got = p.got[at]
	case p.closed:
		got = "closed"
	}
	if want == "nothing" && got != want {
		return fmt.Errorf("got packets %q, want none", p.got)
	}
	if !w.matches(got, want) {
		return fmt.Errorf("got %s; pending packets: %q", got, p.got)
	}
	if len(p.got) > 0 {
		p.got = slices.Delete(p.got, at, at+1)
	} else if p.closed {
		delete(w.peers, client)
	}
	return nil
}

// next returns the index of the received packet to compare with the expected one.
//
// Normally this is the oldest packet. However, the broker may interleave PUBLISH packets and acknowledgements in any
// way. If the script expects an acknowledgement, next therefore skips PUBLISH packets, and vice versa. A queued message
// can also overtake the SUBACK of its subscription (MQTT 5.0, section 3.8.4). A retained message never does.
func (p *scriptPeer) next(want string) int {
	delivery := func(packet string) bool { return strings.HasPrefix(packet, "PUBLISH ") }
	ack := func(packet string) bool {
		return strings.HasPrefix(packet, "PUBACK ") || strings.HasPrefix(packet, "PUBREC ") || strings.HasPrefix(packet, "PUBCOMP ")
	}
	for i, got := range p.got {
		queued := delivery(got) && !strings.Contains(got, " retain") && strings.HasPrefix(want, "SUBACK ")
		if !(delivery(got) && ack(want) || ack(got) && delivery(want) || queued) {
			return i
		}
	}
	return 0
}

func (w *testNode) expectAny(client, want string) error {
	synctest.Wait()
	p := w.peers[client]
	if p == nil {
		return errors.New("client is not connected")
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, got := range p.got {
		if w.matches(got, want) {
			p.got = append(p.got[:i:i], p.got[i+1:]...)
			return nil
		}
	}
	return fmt.Errorf("the expected packet is not among those received: %q", p.got)
}

// matches reports whether the text of a received packet fits the expected pattern. The first use of a $variable
// captures any value. Later uses require that same value.
func (w *testNode) matches(got, want string) bool {
	gotWords, wantWords := strings.Fields(got), strings.Fields(want)
	if len(gotWords) != len(wantWords) {
		return false
	}
	variable := regexp.MustCompile(`^(.*)\$([a-z0-9]+)$`)
	for i, word := range wantWords {
		if m := variable.FindStringSubmatch(word); m != nil {
			value, ok := strings.CutPrefix(gotWords[i], m[1])
			if known, seen := w.vars[m[2]]; !ok || seen && known != value {
				return false
			}
			w.vars[m[2]] = value
			continue
		}
		if gotWords[i] != word {
			return false
		}
	}
	return true
}
