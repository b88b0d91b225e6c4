package bridge

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/crash"
)

// spreadTimeout limits how long the creation of a consumer queue waits for the other sites.
const spreadTimeout = 2 * time.Second

// Site implements core.Mesh.
func (p *Plugin) Site() string { return p.config.Site }

// Pulls implements core.Mesh. A remote that has not been reached since the start may be any site.
func (p *Plugin) Pulls(site, queue string) bool {
	for i := range p.config.Remotes {
		r := &p.config.Remotes[i]
		if actual, known := p.sites.Load(r.Name); known && actual != site {
			continue
		}
		if slices.ContainsFunc(r.Links, func(l Link) bool { return l.pulls(queue) }) {
			return true
		}
	}
	return false
}

// Spread implements core.Mesh.
func (p *Plugin) Spread(ctx context.Context, queue string) {
	ctx, cancel := context.WithTimeout(ctx, spreadTimeout)
	defer cancel()
	var spreading sync.WaitGroup
	defer crash.Wait(&spreading)
	for _, l := range p.runningLinks() {
		if c := l.current.Load(); c != nil && l.pulls(queue) {
			spreading.Go(func() { l.spread(ctx, c, queue) })
		}
	}
}

// pulls reports whether the link brings in all messages of the remote's consumer queue of the same name.
func (l *Link) pulls(queue string) bool {
	switch {
	case !l.incoming(), l.Topic != "", l.Selector != "", l.Address != "" && l.Address != placeholder:
		return false
	case l.OnDemand && strings.HasSuffix(queue, ".fifo"):
		return false
	case !l.isPattern():
		return queue == l.Queue
	}
	pattern, _ := match.ParsePattern(l.Queue) // Validate has accepted it
	return pattern.MatchesName(queue) && !matchesAny(l.excludedQueues(), queue) &&
		!strings.HasPrefix(queue, queuePrefix)
}

// CheckVirtualTopics refuses an outgoing on-demand link that includes consumer queues under the rules of topics.virtual.
// The remote cannot know of such a link, so its queue would take a second copy from the topic.
func (p *Plugin) CheckVirtualTopics(rules []configs.VirtualTopic) error {
	if len(rules) == 0 {
		rules = []configs.VirtualTopic{{Match: "VirtualTopic.>", Prefix: "Consumer.*."}}
	}
	var k checker
	for i, r := range p.config.Remotes {
		for j, l := range r.Links {
			key := fmt.Sprintf("bridge.remotes[%d].links[%d].on_demand", i, j)
			for _, rule := range rules {
				queues := rule.Prefix + rule.Match
				k.refuse(l.pushesOnDemand() && l.includesAny(queues), key,
					"an outgoing link cannot share a virtual topic's consumer queues without repeating messages; "+
						"exclude %q, or give the remote an incoming link instead", queues)
			}
		}
	}
	return errors.Join(k.errs...)
}

// includesAny reports whether a queue link may serve a queue that matches a dotted pattern.
func (l *Link) includesAny(queues string) bool {
	own, ownErr := match.ParsePattern(l.Queue)
	other, otherErr := match.ParsePattern(queues)
	if ownErr != nil || otherErr != nil || !own.Overlaps(other) {
		return false
	}
	filter, _, _ := match.ParseDotted(queues)
	return !slices.ContainsFunc(l.excludedQueues(), func(p match.Pattern) bool { return p.CoversFilter(filter) })
}

// relays reports whether the site passes topics on between other sites.
func (c *Config) relays() bool {
	return slices.ContainsFunc(c.Remotes, func(r Remote) bool {
		return slices.ContainsFunc(r.Links, func(l Link) bool { return l.Relay })
	})
}

// joinMesh records which site the link has reached, and spreads the consumer queues that were created while it had no
// connection. A site that relays does not, because the sites behind it could not pull the copies.
func (l *link) joinMesh(ctx context.Context, c *connection) {
	remote, ok := c.Conn.(driver.MeshConn)
	if !ok {
		return
	}
	l.plugin.sites.Store(l.remote.Name, remote.Site())
	if !l.incoming() || l.Topic != "" || !c.trusted.Load() || l.plugin.config.relays() {
		return
	}
	err := l.visitQueues(ctx, func(name string) {
		if ctx.Err() == nil && l.client.VirtualBindings(name) != nil && l.pulls(name) {
			l.spread(ctx, c, name)
		}
	})
	if err != nil && ctx.Err() == nil {
		l.status.note(fmt.Errorf("list the consumer queues of virtual topics: %w", err))
	}
}

// spread creates a virtual topic's consumer queue at a LeaseMQ remote. Until the queue exists at the publisher's site, each
// other site that has it stores a copy of its own.
func (l *link) spread(ctx context.Context, c *connection, queue string) {
	remote, ok := c.Conn.(driver.MeshConn)
	if !ok || !c.trusted.Load() || remote.Site() == "" { // a remote without links forwards no topics
		return
	}
	if err := (&flow{link: l, conn: c, queue: queue}).attachOnce(ctx); err != nil {
		l.status.note(fmt.Errorf("create the consumer queue %q at the remote: %w", queue, err))
	}
}

// attachOnce attaches a receiver to the remote's queue, and closes it without granting credit.
func (f *flow) attachOnce(ctx context.Context) error {
	address, err := f.remoteAddress(f.queue)
	if err != nil {
		return err
	}
	ctx, fail := context.WithCancelCause(ctx)
	receiver, err := f.conn.Receiver(ctx, driver.ReceiverOptions{
		Address: address, Background: true,
		Deliver: func(driver.Incoming) error { return context.Canceled },
		Working: func() {}, Skip: func(error) {},
	}, fail)
	fail(err) // Close needs the context to have ended
	if err == nil {
		receiver.Close()
	}
	return err
}
