package bridge

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/plugins"
)

// Plugin runs the configured links.
type Plugin struct {
	config Config
	host   plugins.Host
	// hiddenPathSince is set by Run; see hiddenPathRecord.
	hiddenPathSince int64

	sites sync.Map // by the name of a remote that has been reached: its bridge.site, or "" if it has none

	mu    sync.Mutex
	links []*link // nil unless this node is the primary of shard 0
}

// New returns the plugin. It is disabled unless a remote is configured.
func New() *Plugin { return new(Plugin) }

// Name returns "bridge".
func (*Plugin) Name() string { return "bridge" }

// Config returns a pointer to the plugin's [Config].
func (p *Plugin) Config() any { return &p.config }

// Enabled implements [plugins.Enabler].
func (p *Plugin) Enabled() bool { return len(p.config.Remotes) > 0 }

// Describe implements [plugins.Describer].
func (p *Plugin) Describe() any { return map[string]any{"enabled": p.Enabled(), "site": p.config.Site} }

// ReservedQueuePrefixes implements [plugins.QueueReserver]. The links carry replies to and from temporary queues.
func (*Plugin) ReservedQueuePrefixes() []string { return []string{destination.TemporaryPrefix} }

// CheckFiles implements [plugins.FileChecker].
func (p *Plugin) CheckFiles() (err error) {
	for i := range p.config.Remotes {
		if _, problem := p.config.Remotes[i].tlsConfig(); problem != nil {
			err = errors.Join(err, fmt.Errorf("bridge.remotes[%d].%w", i, problem))
		}
	}
	return err
}

// Init implements [plugins.Plugin].
func (p *Plugin) Init(host plugins.Host) error {
	p.host = host
	host.Admin("GET /links", plugins.StatusRoute{Handler: http.HandlerFunc(p.serveLinks)})
	return host.Metrics.Register(prometheus.CollectorFunc(p.collect))
}

// Prepare implements [plugins.Preparer]. It binds the queues of the outgoing topic links, so that they get the first message
// that a client publishes. If that fails, the link reports a gap once it runs. It also creates the queues of the queue links,
// because an SQS client cannot send to a missing queue.
func (p *Plugin) Prepare(ctx context.Context, b plugins.Broker) (err error) {
	if p.host.Shard != core.HomeShard {
		return nil
	}
	hiddenPathSince(ctx, b)
	var others []*link
	for i := range p.config.Remotes {
		links := p.newLinks(b, &p.config.Remotes[i])
		for _, l := range links {
			if l.topicQueue() != "" {
				err = errors.Join(err, l.prepare(ctx))
			} else {
				others = append(others, l)
			}
		}
		if s := links[0].session; s != nil && err == nil {
			err = s.load(ctx)
		}
	}
	for _, l := range others { // last, so that they cannot use up the time of the topic links
		_ = l.prepare(ctx) // the running link repeats it, and reports a failure
	}
	return err
}

// newLinks returns the links of a remote. Those of an MQTT remote share a session.
func (p *Plugin) newLinks(b plugins.Broker, r *Remote) (links []*link) {
	for i := range r.Links {
		links = append(links, newLink(p, b, r, &r.Links[i]))
	}
	if r.protocol() == protocolMQTT {
		shareSession(b, r, links)
	}
	return links
}

// Run implements [plugins.Runner].
func (p *Plugin) Run(ctx context.Context, b plugins.Broker) error {
	if p.host.Shard != core.HomeShard { // that shard has the topics, and reaches every queue
		return nil
	}
	p.hiddenPathSince = hiddenPathSince(ctx, b)
	var all []*link
	var running sync.WaitGroup
	for i := range p.config.Remotes {
		r := &p.config.Remotes[i]
		links := p.newLinks(b, r)
		all = append(all, links...)
		for _, l := range links {
			l.bound = true // by Prepare
			running.Go(func() { l.tend(ctx) })
		}
		// With a connection per link, a remote that blocks one link does not block the others. MQTT has only one session.
		perConnection := 1
		shared := links[0].session
		if shared != nil {
			perConnection = len(links)
		}
		for group := range slices.Chunk(links, perConnection) {
			running.Go(func() {
				(&supervisor{plugin: p, broker: b, remote: r, links: group, session: shared}).run(ctx)
			})
		}
	}
	p.warnAboutLeftovers(ctx, b.Client(core.Principal{Broker: true}), all)
	p.setLinks(all)
	defer p.setLinks(nil)
	running.Wait()
	return nil
}

func (p *Plugin) setLinks(links []*link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.links = links
}

func (p *Plugin) runningLinks() []*link {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.links
}

// warnAboutLeftovers logs the queues of topic links that have been removed. They are kept, because they may hold messages.
func (p *Plugin) warnAboutLeftovers(ctx context.Context, client *core.Client, links []*link) {
	names, _ := client.Queues(ctx, queuePrefix, "", maxFlows) // the warning is not worth a retry
	for _, name := range names {
		usesQueue := func(l *link) bool { return l.topicQueue() == name || l.parkingQueue() == name }
		if isTopicQueue(name) && !slices.ContainsFunc(links, usesQueue) {
			p.host.Logger.Warn("bridge queue has no link; delete it unless the link will return", "queue", name)
		}
	}
}

// GuardQueue implements [plugins.QueueGuarder]. The name of a topic link's queue is reserved even without such a link, so
// that nobody can prepare the queue of a future link, or read that of a former one. The dead-letter queues can hold the
// messages of any topic link.
func (p *Plugin) GuardQueue(name string) (guard core.QueueGuard) {
	if !strings.HasPrefix(name, queuePrefix) {
		return guard
	}
	if name != deadLetterQueue && name != deadLetterQueue+".fifo" {
		return core.QueueGuard{Reserved: isTopicQueue(name)}
	}
	for i := range p.config.Remotes {
		for _, l := range p.config.Remotes[i].Links {
			if l.Topic != "" {
				guard.Topics = append(guard.Topics, l.LocalPrefix+l.Topic)
			}
		}
	}
	return guard
}
