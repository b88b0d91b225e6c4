package bridge

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/fairshare"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/advisory"
)

const (
	// queuePrefix starts the names of the queues that the plugin creates for itself. Patterns do not select them.
	queuePrefix = "bridge."
	// deadLetterQueue receives the poison messages that have no other dead-letter queue.
	deadLetterQueue = queuePrefix + "DLQ"
	// incomingSuffix ends the name of an incoming topic link's queue, so that a link whose direction is changed cannot
	// publish what it had collected for the remote.
	incomingSuffix = ".in"
	// bindingMark is the data of a topic link's binding, which tells it from those that an operator has added.
	bindingMark = core.LinkBindingData

	maxFlows       = 1000     // per link
	maxWindowBytes = 16 << 20 // of one flow's unconfirmed messages
	maxHops        = 16       // entries in the path of a queue's message

	patternInterval = time.Second // between searches for a pattern's queues
	// linger is how long a flow stays attached, without credit, after its queue's demand has ended.
	linger = time.Second
)

// link runs a [Link] during one term.
type link struct {
	*Link
	remote  *Remote
	host    *plugins.Host
	broker  plugins.Broker
	client  *core.Client
	pattern match.Pattern // of a pattern link
	hop     string        // the link's entry in a message's path
	status  status
	session *session // nil unless the remote uses MQTT
	replay  replay   // of an incoming MQTT link

	parkedSome chan struct{} // signaled when a message has been added to the parking queue

	preparing sync.Mutex // held while prepare checks a topic link's queue
	bound     bool       // that queue is expected to be collecting messages

	hiddenPathSince int64 // see hiddenPathRecord
	tracer          tracer
	plugin          *Plugin
	replies         *replies
	excluded        []match.Pattern            // of a pattern link
	current         atomic.Pointer[connection] // nil while disconnected
}

func newLink(p *Plugin, b plugins.Broker, r *Remote, config *Link) *link {
	l := &link{
		Link:   config.resolved(r.protocol()),
		remote: r,
		host:   &p.host,
		broker: b,
		hop:    p.config.Site + "/" + r.Name,
	}
	l.client = b.Client(core.Principal{
		Name:          r.principal(),
		Broker:        true,
		Link:          true,
		Protocol:      p.Name(),
		OwnedPrefixes: p.ReservedQueuePrefixes(),
	})
	l.pattern, _ = match.ParsePattern(config.Queue) // Validate has accepted a pattern
	l.parkedSome = make(chan struct{}, 1)
	l.hiddenPathSince = p.hiddenPathSince
	l.plugin = p
	l.excluded = config.excludedQueues()
	l.replies = &replies{link: l, routes: map[routeKey]*route{}}
	l.status.failed = l.noteFailure
	l.status.log = p.host.Logger.With("remote", r.Name, "link", config.Name)
	return l
}

// openAccount returns an account in the client budget. If the node needs its memory back, it calls fail.
func (l *link) openAccount(fail func(error)) *budget.Account {
	account := l.host.Memory.Open(0, func() { fail(budget.ErrExhausted) })
	account.SetUser(l.remote.principal())
	return account
}

// topicQueue returns the name of the queue from which an outgoing topic link forwards. It is "" for other links.
func (l *link) topicQueue() string {
	if l.Topic == "" || l.incoming() {
		return ""
	}
	return l.qualifiedName()
}

// qualifiedName returns bridge.REMOTE.LINK.
func (l *link) qualifiedName() string { return l.remote.principal() + "." + l.Name }

// isTopicQueue reports whether a name has the form of a topic link's queue.
func isTopicQueue(name string) bool {
	rest, ok := strings.CutPrefix(name, queuePrefix)
	remote, link, _ := strings.Cut(rest, ".")
	return ok && name != deadLetterQueue+".fifo" && validName(remote) &&
		validName(strings.TrimSuffix(link, incomingSuffix))
}

// serves reports whether the link moves messages into or out of a queue.
func (l *link) serves(queue string) bool {
	if l.pushesOnDemand() && len(l.client.VirtualBindings(queue)) > 0 {
		return false // CheckVirtualTopics cannot foresee the consumer queues whose names contain wildcards
	}
	if l.isPattern() {
		return l.pattern.MatchesName(queue) && !matchesAny(l.excluded, queue) &&
			!strings.HasPrefix(queue, queuePrefix) && !l.client.ReservedQueue(queue)
	}
	return queue == l.Queue || queue == l.topicQueue() || queue == l.parkingQueue()
}

// prepare creates the link's queue and its binding, if they are missing.
func (l *link) prepare(ctx context.Context) error {
	if queue := l.topicQueue(); queue != "" {
		return l.prepareTopicQueue(ctx, queue)
	}
	if l.Queue == "" || l.isPattern() {
		return nil
	}
	return l.declare(ctx, l.Queue)
}

// prepareTopicQueue makes an outgoing topic link's queue collect messages. It reports a gap if that had stopped.
func (l *link) prepareTopicQueue(ctx context.Context, queue string) error {
	l.preparing.Lock()
	defer l.preparing.Unlock()

	wanted := core.Binding{Filter: l.Topic, Queue: queue, Origin: core.OriginPlugin, Options: l.binding()}
	bindings, err := l.client.Bindings(ctx, queue, "", core.MaxQueueBindings)
	collecting := slices.ContainsFunc(bindings, func(b core.Binding) bool { return b.Filter == l.Topic })
	conclusive := err == nil || errors.Is(err, core.ErrNoQueue)
	if l.bound && !collecting && conclusive {
		l.bound = false
		l.status.miss(fmt.Errorf("the queue %s or its binding was deleted or could not be created, "+
			"so the link has collected no messages for a moment", queue))
	}

	if err := l.declare(ctx, queue, wanted); err != nil {
		return err
	}
	bindings, err = l.client.Bindings(ctx, queue, "", core.MaxQueueBindings)
	if err != nil {
		return err
	}
	current := func(b core.Binding) bool {
		return b.Filter == l.Topic && string(b.Options.Data) == bindingMark &&
			b.Options.Accept == wanted.Options.Accept && b.Options.Selector == wanted.Options.Selector
	}
	if !slices.ContainsFunc(bindings, current) {
		if err := l.client.Bind(ctx, wanted); err != nil {
			return err
		}
	}

	for _, b := range bindings {
		if b.Filter != l.Topic { // the link's filter has changed, or someone else has bound the queue
			l.status.log.Warn("removing a binding that is not the link's filter", "queue", queue, "filter", b.Filter)
			if err := l.client.Unbind(ctx, b.Filter, queue); err != nil {
				return err
			}
		}
	}
	l.bound = true
	return nil
}

// tend looks after the link's queues until ctx ends, whether or not the remote is connected.
func (l *link) tend(ctx context.Context) {
	defer l.client.Discards().Watch(l.discarded)()
	switch {
	case l.Topic == "":
		<-ctx.Done()
	case l.incoming():
		l.publishParked(ctx)
	default:
		for wait.For(ctx.Done(), patternInterval) {
			l.prepareOrNote(ctx)
			// During an outage, the queue has no consumer, and idle expiry would delete it with its binding.
			_, _ = l.client.Touch(ctx, l.topicQueue())
		}
	}
}

// discarded reports a gap if the link would have forwarded the discarded messages. Expiry is what their sender asked for,
// and whoever purges or deletes an ordinary queue expects nobody to get its messages.
func (l *link) discarded(reason discard.Reason, queue string, n int64) {
	var missed bool
	if l.Topic != "" {
		missed = reason != discard.Expired && isTopicQueue(queue)
	} else {
		missed = !l.incoming() && (reason == discard.Overflow || reason == discard.Retention)
	}
	if missed && l.serves(queue) {
		l.status.miss(fmt.Errorf("the queue %q has discarded messages (reason: %v, count: %d)", queue, reason, n))
	}
}

// prepareOrNote calls prepare, and only reports a failure. That blocks the link's flow, but no other link.
func (l *link) prepareOrNote(ctx context.Context) {
	if err := l.prepare(ctx); err != nil && ctx.Err() == nil {
		l.status.note(err)
	}
}

// queueConfig returns the defaults of a queue that the link creates. The link's own queues do not count as created on
// first use, because a policy for such queues could discard, delay, copy or reorder their messages.
func (l *link) queueConfig(name string) settings.QueueConfig {
	cfg := settings.ImplicitQueueConfig(name, false)
	cfg.ForDeadLetters = name == deadLetterQueue
	cfg.AutoCreated = !cfg.ForDeadLetters && name != l.topicQueue() && name != l.parkingQueue()
	return cfg
}

// replaceDefaultLimits gives a stored queue the size limits of from, except those that an operator has set on the queue.
func replaceDefaultLimits(cfg, from *settings.QueueConfig) {
	if !slices.Contains(cfg.Explicit, "max_messages") {
		cfg.MaxMessages = from.MaxMessages
	}
	if !slices.Contains(cfg.Explicit, "max_size") {
		cfg.MaxBytes = from.MaxBytes
	}
	if !slices.Contains(cfg.Explicit, "overflow") {
		cfg.Overflow = from.Overflow
	}
	if cfg.Defaults != nil {
		cfg.Defaults = new(*cfg.Defaults)
		replaceDefaultLimits(cfg.Defaults, from)
	}
}

// declare creates a missing queue as a frontend would. It also keeps a topic link's stored queue from dropping messages
// because of a default that no longer applies.
func (l *link) declare(ctx context.Context, name string, bindings ...core.Binding) error {
	cfg := l.queueConfig(name)
	queue, err := l.client.Queue(ctx, name)
	if errors.Is(err, core.ErrNoQueue) {
		_, _, err = l.client.Declare(ctx, name, cfg, bindings...)
	} else if old := queue.Config.Defaults; bindings != nil && old != nil &&
		old.Overflow == settings.OverflowDropOldest && old.Overflow != cfg.Overflow {
		_, err = l.client.Configure(ctx, name, func(stored *settings.QueueConfig) error {
			replaceDefaultLimits(stored, &cfg)
			return nil
		})
	}
	if err != nil {
		return fmt.Errorf("local queue %q: %w", name, err)
	}
	return nil
}

// queues returns the local queues that need a flow now. An incoming topic link has one flow, whose queue is "".
func (l *link) queues(ctx context.Context) (names []string, err error) {
	if !l.isPattern() {
		if l.Topic != "" {
			return []string{l.topicQueue()}, nil
		}
		return []string{l.Queue}, nil
	}
	err = l.visitQueues(ctx, func(name string) { names = append(names, name) })
	names = slices.DeleteFunc(names, func(name string) bool { return !l.serves(name) })
	if l.OnDemand && err == nil {
		// If the remote cannot report demand, an on-demand link moves whatever has no local consumer. That would
		// include most dead letters.
		return l.withoutDeadLetters(ctx, names)
	}
	return names, err
}

// withoutDeadLetters returns the queues that are not dead-letter queues.
func (l *link) withoutDeadLetters(ctx context.Context, names []string) ([]string, error) {
	configured, err := l.client.DeadLetterQueues(ctx, "", math.MaxInt32)
	slices.Sort(configured)
	return slices.DeleteFunc(names, func(name string) bool {
		if _, found := slices.BinarySearch(configured, name); found {
			return true
		}
		q, err := l.client.Queue(ctx, name)
		return err != nil || q.Config.ForDeadLetters // after an error, the next search tries again
	}), err
}

// visitQueues visits the local queues whose names start with the literal prefix of the link's pattern.
func (l *link) visitQueues(ctx context.Context, visit func(name string)) error {
	for after := ""; ; {
		page, err := l.client.Queues(ctx, l.pattern.LiteralPrefix(), after, maxFlows)
		for _, after = range page {
			visit(after)
		}
		if err != nil || len(page) < maxFlows {
			return err
		}
	}
}

// flow moves the messages of one queue over a connection.
type flow struct {
	*link
	conn  *connection
	queue string
	retry backoff
	held  heldTopics // of a topic link
	// forbidden identifies the message whose driver.ErrForbidden has made the flow attach again. It is singledOut once the
	// remote has accepted a later message.
	forbidden  core.Seq
	singledOut bool
	// wantedAt is when the queue last needed a flow. Only the link's goroutine uses it.
	wantedAt time.Time
	demand   *demand // nil unless the link is on demand
	stop     context.CancelFunc
}

// remoteAddress returns the remote's name of a local queue or topic. For MQTT, it returns that of the link's filter.
func (f *flow) remoteAddress(name string) (string, error) {
	if a, ok := f.conn.Conn.(driver.Addresser); ok {
		return a.Address(f.Address, name, f.Topic != "")
	}
	return f.remoteFilter(), nil
}

// run keeps a flow running for each queue that needs one, until ctx ends.
func (l *link) run(ctx context.Context, c *connection) {
	var running sync.WaitGroup
	defer crash.Wait(&running)
	l.current.Store(c)
	defer l.current.Store(nil)
	running.Go(func() { l.joinMesh(ctx, c) })

	if l.OnDemand && l.knowsDemand(c) {
		l.runOnDemand(ctx, c)
		return
	}

	flows := map[string]*flow{}
	var creators map[string]string
	for more := true; more; more = wait.For(ctx.Done(), patternInterval) {
		names, err := l.queues(ctx)
		if err != nil {
			l.status.block("", err)
			continue
		}
		if len(names) > maxFlows {
			// The queues' creators take turns. Within a creator's share, the queues that have a flow keep it.
			creators = l.creators(ctx, names, creators)
			names = runningFirst(names, flows)
			fairshare.Interleave(names, func(name string) string { return creators[name] })
		}

		now := time.Now()
		for i, name := range names {
			f := flows[name]
			noRoom := f == nil && len(flows) == maxFlows
			if i >= maxFlows || noRoom {
				l.status.block(name, tooManyQueues(maxFlows))
				continue
			}
			if f == nil {
				ctx, stop := context.WithCancel(ctx)
				f = &flow{link: l, conn: c, queue: name, stop: stop}
				flows[name] = f
				running.Go(func() { f.run(ctx) })
			}
			f.wantedAt = now
			if l.incoming() && l.isPattern() {
				// Idle expiry would end the flow unnoticed. If the queue is gone, so is the flow after the next search.
				_, _ = l.client.Touch(ctx, name)
			}
		}

		for name, f := range flows {
			if now.Sub(f.wantedAt) >= linger {
				f.stop()
				delete(flows, name)
			}
		}
		l.status.keepOnly(names)
	}
}

// knowsDemand reports whether the link can learn what the consumers at the receiving site want.
func (l *link) knowsDemand(c *connection) bool {
	if l.incoming() {
		return true
	}
	remote, ok := c.Conn.(driver.MeshConn)
	return ok && remote.ReportsDemand()
}

func tooManyQueues(limit int) error {
	return fmt.Errorf("a link can serve at most %d queues at a time", limit)
}

// creators returns the user who created each queue, which is "" for the operator. It looks up only those that are not known.
func (l *link) creators(ctx context.Context, queues []string, known map[string]string) map[string]string {
	creators := make(map[string]string, len(queues))
	for _, name := range queues {
		if creator, ok := known[name]; ok {
			creators[name] = creator
		} else if q, err := l.client.Queue(ctx, name); err == nil { // after an error, the next search tries again
			creators[name] = *cmp.Or(q.Creator, new(""))
		}
	}
	return creators
}

// runningFirst returns the queues that have a flow, followed by the others.
func runningFirst(queues []string, flows map[string]*flow) []string {
	var running, others []string
	for _, name := range queues {
		if flows[name] != nil {
			running = append(running, name)
		} else {
			others = append(others, name)
		}
	}
	return append(running, others...)
}

// run moves messages until ctx ends. After a failure, it pauses and attaches again.
func (f *flow) run(ctx context.Context) {
	for {
		attempt, fail := context.WithCancelCause(ctx)
		err := f.prepare(attempt) // the queue may have been deleted
		if err == nil && f.incoming() {
			err = f.receive(attempt, fail)
		} else if err == nil {
			err = f.send(attempt, fail)
		}
		fail(err)
		if ctx.Err() != nil {
			return
		}
		f.status.block(f.queue, context.Cause(attempt))
		if !f.retry.wait(ctx) {
			return
		}
	}
}

// watchStall reports the flow as blocked unless stop is called within stallTimeout. The verb names the local operation.
func (f *flow) watchStall(verb string) (stop func()) {
	reported := make(chan struct{})
	timer := time.AfterFunc(stallTimeout, func() {
		defer close(reported)
		f.status.block(f.queue, fmt.Errorf("this broker has not %s a message for %v", verb, stallTimeout))
	})
	return func() {
		if !timer.Stop() {
			<-reported // the report must not follow that of the result
		}
	}
}

// extend returns a message's path with the link's entry. It returns errSkipped if a topic's message must not cross the
// link, and a poison error if a message has crossed too many.
func (l *link) extend(path string) (string, error) {
	switch hops := strings.Count(path, ",") + 1; {
	case l.OnDemand:
		return path, nil
	case path == "":
		return l.hop, nil
	case l.Topic != "" && !l.incoming() && !l.Relay:
		return "", errSkipped
	case l.Topic != "" && slices.Contains(strings.Split(path, ","), l.hop):
		return "", errSkipped
	case l.Topic == "" && hops >= maxHops, len(path)+len(l.hop) >= message.MaxPathBytes:
		return "", driver.Poison("the message has crossed %d links, which may form a loop: %.500s", hops, path)
	}
	return path + "," + l.hop, nil
}

// passes reports whether the rules against loops let a message cross an outgoing topic link.
func (l *link) passes(m *core.Stored) bool {
	_, err := l.extend(l.pathOf(m))
	return err == nil
}

// isAdvisory reports whether a topic is one of the advisories, of which each broker has its own.
func isAdvisory(topic string) bool { return strings.HasPrefix(topic, advisory.TopicPrefix) }

// errSkipped is the result of a topic's message that would loop, or reach a site twice.
var errSkipped = errors.New("skipped")
