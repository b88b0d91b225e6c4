package mqtt

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/mqtt/wire"
)

const (
	// sharePrefix starts the name of each $share group's queue.
	sharePrefix = "share/"
	// groupGrace is how long a $share group's queue is kept after the last member has left, if it still holds messages.
	// MQTT would delete them at once (MQTT 5, section 4.8.2).
	groupGrace         = 24 * time.Hour
	groupSweepInterval = time.Minute
	maxGroups          = 1000 // shared subscriptions per session
)

// queuePrefix starts the topic names and filters that address an ordinary queue.
const queuePrefix = "$queue/"

// sharedQueue is a queue whose messages are divided among its subscribers. It is either the queue of a $share group, or
// an ordinary queue that clients subscribe to as $queue/NAME.
type sharedQueue struct {
	name      string
	filter    string // the group's topic filter; empty for $queue
	subtopics bool   // the filter is $queue/NAME/#, so a delivery's topic can end with that of the message
}

// parseShared parses "$share/GROUP/FILTER", "$queue/NAME" and "$queue/NAME/#". It returns false for other filters.
// It does not check that the parts are well formed; call the result's valid method for that.
func parseShared(filter string) (sharedQueue, bool) {
	if name, ok := strings.CutPrefix(filter, queuePrefix); ok {
		name, subtopics := strings.CutSuffix(name, "/#")
		return sharedQueue{name: name, subtopics: subtopics}, true
	}
	rest, ok := strings.CutPrefix(filter, "$share/")
	group, topics, _ := strings.Cut(rest, "/")
	if !ok || group == "" || topics == "" || strings.ContainsAny(group, "+#") {
		return sharedQueue{}, ok
	}
	return sharedQueue{name: sharePrefix + state.Key(group) + "/" + topics, filter: topics}, true
}

func (q sharedQueue) isGroup() bool { return q.filter != "" }

// appendTopic appends the topic under which a $queue subscription delivers a message of the given topic, which may be empty.
// The result matches the subscription's filter (MQTT-3.3.2-3), because client libraries select the handler by topic.
func (q sharedQueue) appendTopic(b, topic []byte) []byte {
	b = append(append(b, queuePrefix...), q.name...)
	if q.subtopics && len(topic) > 0 && len(b)+len(topic) < wire.MaxString {
		b = append(append(b, '/'), topic...)
	}
	return b
}

func (q sharedQueue) valid(client *core.Client) bool {
	if q.name == "" || len(q.name) > settings.MaxQueueNameBytes {
		return false
	}
	if q.isGroup() {
		return match.CheckFilter(q.filter) == nil
	}
	return !client.ReservedQueue(q.name) && !strings.ContainsAny(q.name, "+#")
}

// authorizeFilter checks that the client may subscribe to a filter, shared or not.
func authorizeFilter(client *core.Client, filter string) error {
	q, shared := parseShared(filter)
	if shared && !q.isGroup() {
		return client.Authorize(core.OnQueue(access.Read, q.name))
	}
	return client.Authorize(core.ToSubscribe(cmp.Or(q.filter, filter)))
}

// groups tracks which sessions, online or offline, belong to each $share group. It deletes the queues of groups that
// have no members left.
type groups struct {
	client *core.Client // acts as the broker itself
	now    func() int64
	timers *timers

	// lifecycle keeps a group's queue from being created and deleted at the same time. Creating takes the read lock and
	// deleting takes the write lock. Lock lifecycle before mu.
	lifecycle sync.RWMutex

	mu sync.Mutex
	// members holds, for each group's queue name, the members' maximum packet sizes by session key. A size is 0 if it is
	// unlimited or unknown.
	members   map[string]map[string]uint32
	abandoned map[string]int64 // for each group's queue name, the time when the last member left
}

func newGroups(client *core.Client, now func() int64, t *timers) *groups {
	return &groups{
		client:    client,
		now:       now,
		timers:    t,
		members:   map[string]map[string]uint32{},
		abandoned: map[string]int64{},
	}
}

// join adds a session to a $share group, creating the group's queue if needed.
func (g *groups) join(ctx context.Context, user declarer, q sharedQueue, key string, maxPacket uint32) error {
	g.lifecycle.RLock()
	defer g.lifecycle.RUnlock()
	if _, _, err := user.Declare(ctx, q.name, groupQueueConfig()); err != nil {
		return err
	}
	err := user.Bind(ctx, core.Binding{Filter: q.filter, Queue: q.name, Origin: core.OriginMQTT})
	g.addMember(q.name, key, maxPacket)
	if err != nil {
		g.leave(q, key) // deletes the queue, unless the group has other members
	}
	return err
}

func (g *groups) addMember(queue, key string, maxPacket uint32) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.members[queue] == nil {
		g.members[queue] = make(map[string]uint32)
	}
	g.members[queue][key] = maxPacket
	delete(g.abandoned, queue)
}

// accepts reports whether a member of a group, other than the given session, may accept a packet of the given size.
func (g *groups) accepts(queue, except string, size uint32) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for key, maxPacket := range g.members[queue] {
		if key != except && (maxPacket == 0 || maxPacket >= size) {
			return true
		}
	}
	return false
}

// leave removes a session from a $share group. A subscription to $queue/NAME has no group, so leave then does nothing.
func (g *groups) leave(q sharedQueue, key string) {
	if q.isGroup() {
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.members[q.name], key)
		g.checkAbandonedLocked(q.name)
	}
}

func (g *groups) checkAbandonedLocked(queue string) {
	if len(g.members[queue]) == 0 {
		delete(g.members, queue)
		g.abandoned[queue] = g.now()
		g.timers.add(timer{at: g.now(), group: true, name: queue})
	}
}

// sweep deletes the queue of a $share group that has no members.
//   - An empty queue is deleted at once.
//   - A queue with messages is deleted once the group has been without members for the groupGrace period. Until
//     then, sweep sets a timer to check again.
func (g *groups) sweep(ctx context.Context, queue string) error {
	g.lifecycle.Lock()
	defer g.lifecycle.Unlock()
	g.mu.Lock()
	since, abandoned := g.abandoned[queue]
	g.mu.Unlock()
	if !abandoned {
		return nil
	}
	stats, err := g.client.Stats(ctx, queue)
	if err == nil && stats.Messages > 0 && g.now() < g.client.Deadline(since, since+groupGrace.Milliseconds()) {
		g.timers.add(timer{at: g.now() + groupSweepInterval.Milliseconds(), group: true, name: queue})
		return nil
	}
	if err == nil {
		err = g.client.Delete(ctx, queue)
	}
	if ignore(err, core.ErrNoQueue) != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.abandoned, queue)
	return nil
}

// scan runs at startup to find $share groups that have a queue but no members. It schedules their cleanup, as if the
// last member had just left.
func (g *groups) scan(ctx context.Context) error {
	const pageSize = 1000
	for after := ""; ; {
		names, err := g.client.Queues(ctx, sharePrefix, after, pageSize)
		if err != nil || len(names) == 0 {
			return err
		}
		g.mu.Lock()
		for _, name := range names {
			g.checkAbandonedLocked(name)
		}
		g.mu.Unlock()
		after = names[len(names)-1]
	}
}
