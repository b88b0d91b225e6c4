package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"unsafe"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

// ReservedQueue reports whether name is reserved for a frontend's internal queues, such as the queue of a session.
//
// Operations on such a queue fail with ErrForbidden unless the client's plugin owns the name; see
// Principal.OwnedPrefixes. The ACL does not apply to these queues, so their owner must reject any request in which a
// client names one.
func (c *Client) ReservedQueue(name string) bool { return c.engine.names.reservedQueue(name) }

// A QueueGuard restricts the clients of an ordinary queue in which a plugin keeps messages, whatever the ACL grants. Unlike
// an internal queue, such a queue is listed, placed and matched by policies as any other. Broker principals are exempt.
type QueueGuard struct {
	Reserved bool     // clients can neither see, create nor use the queue
	Topics   []string // filters whose topics a client must be allowed to read in order to read the queue
}

// Guard returns the restrictions that plugins place on the named queue.
func (c *Client) Guard(name string) QueueGuard { return c.engine.names.guard(name) }

// checkGuard returns ErrForbidden if the queue's guard denies the client any of the permissions in v.
func (c *Client) checkGuard(v access.Verb, name string) error {
	if c.principal.Broker {
		return nil
	}
	guard := c.Guard(name)
	if guard.Reserved {
		return &denial{kind: "queue", verb: v, resource: name, reserved: true}
	}
	if v&access.Read == 0 {
		return nil
	}
	for _, filter := range guard.Topics {
		if err := c.checkTopic(access.Read, filter); err != nil {
			return err
		}
	}
	return nil
}

func hasAnyPrefix(name string, prefixes []string) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(name, p) })
}

// cachedRights caches a client's rights under one version of the ACL.
type cachedRights struct {
	policy *access.Policy
	rights *access.Rights
	key    atomic.Pointer[string] // the result of rights.Key; nil until it is needed
}

// Disabled reports whether an operator has disabled the client's user. A plugin that delivers stored messages for the user
// must pause meanwhile, and keep them.
func (c *Client) Disabled() bool {
	if c.assumed != nil {
		if disabled, changed := c.assumed.Disabled[c.principal.Name]; changed {
			return disabled
		}
	}
	return !c.principal.Broker && c.engine.users.Disabled(c.principal.Name)
}

// RefusedAsAnonymous reports whether the client is anonymous, although every listener now requires a login. A plugin must
// then send nothing out of the broker for it, and keep its messages. What stays inside the broker reaches no stranger, so
// anonymous bindings and rules keep running.
func (c *Client) RefusedAsAnonymous() bool {
	if c.principal.Broker || c.principal.Name != "" {
		return false
	}
	if c.assumed != nil && c.assumed.RefusesAnonymous {
		return true
	}
	return c.engine.users.RefusesAnonymous()
}

// removed reports whether the client acts for a user who no longer exists.
func (c *Client) removed() bool {
	p := &c.principal
	if (access.User{Name: p.Name, Listed: p.Listed}).Retired() {
		return true
	}
	if c.assumed != nil {
		if removed, changed := c.assumed.Removed[p.Name]; changed {
			return removed && p.Listed
		}
	}
	return p.Listed && p.Valid == nil && c.engine.users.Removed(p.Name) // a connected client has Valid instead
}

// acl returns the ACL that applies to the client, or nil.
func (c *Client) acl() *access.Policy {
	if c.assumed != nil {
		return c.assumed.ACL
	}
	return c.engine.users.ACL()
}

// rights returns the client's rights, or nil if it is unrestricted.
func (c *Client) rights() *access.Rights {
	// A connected client is disconnected instead, because its frontend might respond to a denial by ending a subscription.
	if c.principal.Remote == nil && c.Disabled() {
		return new(access.Rights)
	}
	return c.enabledRights()
}

// enabledRights returns the rights that the client has unless its user is disabled. Only these can justify a discard.
func (c *Client) enabledRights() *access.Rights {
	if c.principal.Broker {
		return nil
	}
	if c.removed() {
		return new(access.Rights)
	}
	p := c.acl()
	if p == nil {
		return nil
	}
	cached := c.cached.Load()
	if cached == nil || cached.policy != p {
		cached = &cachedRights{policy: p, rights: p.Of(c.principal.Name, c.principal.ClientID, c.principal.Groups...)}
		c.cached.Store(cached)
	}
	return cached.rights
}

// LimitPermissions keeps the connected client whose [Client.Principal] returned p from gaining permissions on this node. It
// can still lose them. The node calls it when it revokes a connection, because requests may already be in flight.
// It does nothing for an unrestricted client.
//
// The client keeps what it has, so that its last publishes and acknowledgements succeed. The limit does not apply to
// [Client.AdmitDelivery], or to what the broker later does for the user, so it discards no stored message.
func (p Principal) LimitPermissions() {
	if c := p.client; c != nil {
		c.limit.CompareAndSwap(nil, c.enabledRights())
	}
}

// PermissionsKey identifies the client's permissions on this shard, or its limit if it has one. It returns "" for an
// unrestricted client.
func (e *Engine) PermissionsKey(c *Client) string {
	r := c.enabledRights()
	if limit := c.currentLimit(); limit != nil {
		r = limit
	}
	if r == nil {
		return ""
	}
	return c.keyOf(r)
}

// WithPermissions returns a client for a request that the calling shard could not authorize. The key is the result of
// [Engine.PermissionsKey] on that shard, and the returned client never has more permissions on queues and topics.
// The error wraps ErrShardUnavailable while only one of the shards has applied a change to them.
func (e *Engine) WithPermissions(c *Client, key string) (*Client, error) {
	r := c.enabledRights()
	if key == "" || r == nil {
		return c, nil
	}
	if c.keyOf(r) != key {
		return nil, fmt.Errorf("%w: a change to the user's permissions has not reached all shards yet; try again",
			ErrShardUnavailable)
	}
	limited := &Client{Done: c.Done, engine: e, principal: c.principal, isLocal: c.isLocal}
	limited.principal.client = limited
	limited.limit.Store(r)
	return limited, nil
}

// keyOf returns r.Key, which it caches for the client's current rights.
func (c *Client) keyOf(r *access.Rights) string {
	cached := c.cached.Load()
	if cached == nil || cached.rights != r {
		return r.Key()
	}
	if cached.key.Load() == nil {
		cached.key.Store(new(r.Key()))
	}
	return *cached.key.Load()
}

// currentLimit returns the rights that [Principal.LimitPermissions] has recorded, or nil.
func (c *Client) currentLimit() *access.Rights {
	if holder := c.principal.client; holder != nil {
		return holder.limit.Load()
	}
	return nil
}

// allows reports whether both the client's rights r, which may be nil, and its limit pass the test. The limit is set
// before the ACL changes, so it must be read after r.
func (c *Client) allows(r *access.Rights, test func(*access.Rights) bool) bool {
	limit := c.currentLimit()
	return (r == nil || test(r)) && (limit == nil || test(limit))
}

// A Permission is something that a client may be allowed to do. The methods of [Client] check their own permissions,
// so a frontend needs one only to refuse a request early, or to protect state of its own.
type Permission struct {
	kind permissionKind
	verb access.Verb
	name string
}

type permissionKind uint8

const (
	queuePermission permissionKind = iota + 1
	topicPermission
	subscribePermission
)

// OnQueue requires every verb in v on the queue, or any one verb for access.See. To read the consumer queue of a
// virtual topic, the client must also be allowed to subscribe to that topic. A [QueueGuard] applies too.
func OnQueue(v access.Verb, name string) Permission { return Permission{queuePermission, v, name} }

// OnTopic requires every verb in v on every topic that the filter matches. Nobody may write to the topics that a plugin
// has reserved, whatever the ACL says.
func OnTopic(v access.Verb, filter string) Permission { return Permission{topicPermission, v, filter} }

// ToSubscribe requires that the client may read at least one topic that the filter matches. The client receives
// neither live nor retained messages from the others.
func ToSubscribe(filter string) Permission {
	return Permission{kind: subscribePermission, name: filter}
}

// Authorize returns ErrForbidden unless the client has the permission, and records a denial in the audit log.
func (c *Client) Authorize(p Permission) error { return c.auditDenial(c.Check(p)) }

// Check is like Authorize without the audit log. Use it where a denial does not fail the client's request.
func (c *Client) Check(p Permission) error {
	switch p.kind {
	case queuePermission:
		return c.checkQueue(p.verb, p.name)
	case topicPermission:
		return c.checkTopic(p.verb, p.name)
	case subscribePermission:
		return c.checkSubscribe(p.name)
	}
	return ErrForbidden
}

func (c *Client) checkQueue(v access.Verb, name string) error {
	if err := c.checkGuard(v, name); err != nil {
		return err
	}
	r := c.rights()
	if r != nil && v&access.Read != 0 {
		for _, b := range c.VirtualBindings(name) {
			if err := c.checkVirtualTopic(r, b.Filter); err != nil {
				return err
			}
		}
	}
	if !c.allows(r, func(r *access.Rights) bool { return r.Queue(v, name) }) {
		return &denial{user: c.principal.Name, kind: "queue", verb: v, resource: name}
	}
	return nil
}

// checkVirtualTopic checks that c, whose rights are r, may read a consumer queue that is bound to the filter.
//
// Links bind any consumer queue that a client creates, and the queue then gets all topics that the link's user may read. So
// if this broker has links or admits bridges, it is not enough that the client may read some of the filter's topics.
func (c *Client) checkVirtualTopic(r *access.Rights, filter string) error {
	if (c.engine.mesh != nil || c.acl().HasBridges()) && !r.Bridge() {
		return c.checkTopic(access.Read, filter)
	}
	return c.checkSubscribe(filter)
}

func (c *Client) checkTopic(v access.Verb, filter string) error {
	return c.checkTopicWith(c.rights(), v, filter)
}

func (c *Client) checkTopicWith(r *access.Rights, v access.Verb, filter string) error {
	allowed := c.allows(r, func(r *access.Rights) bool { return r.Topic(v, filter) })
	writesReserved := v&access.Write != 0 && c.engine.names.reservedTopic(filter)
	if !allowed || writesReserved {
		return &denial{user: c.principal.Name, kind: "topic", verb: v, resource: filter}
	}
	return nil
}

// authorize checks the client's permissions on a queue, and records any denial in the audit log. For an internal queue
// (see ReservedQueue), it checks ownership instead, because the queue's frontend does its own access checks.
func (c *Client) authorize(v access.Verb, name string) (permit, error) {
	return c.permitUnless(c.auditDenial(c.check(v, name)), name)
}

// authorizeAttach checks that c may see the queue. It records no denial in the audit log, because a subscriber also
// receives or calls [Client.Authorize], and one refused subscription would have two entries.
func (c *Client) authorizeAttach(name string) (permit, error) {
	return c.permitUnless(c.check(access.See, name), name)
}

// authorizeOwner is like authorize for an internal queue, and permits any other name.
func (c *Client) authorizeOwner(v access.Verb, name string) (permit, error) {
	return c.permitUnless(c.auditDenial(c.checkOwner(v, name)), name)
}

// authorizeTopic is like Authorize for a permission on topics.
func (c *Client) authorizeTopic(p Permission) (permit, error) {
	return c.permitUnless(c.Authorize(p), "")
}

// check returns ErrForbidden if the client lacks any of the permissions in v on the queue. A denial is not recorded in
// the audit log.
func (c *Client) check(v access.Verb, name string) error {
	if c.ReservedQueue(name) {
		return c.checkOwner(v, name)
	}
	return c.checkQueue(v, name)
}

// checkOwner returns ErrForbidden if name is reserved and the client may not use it in the way that v says. Any Broker
// principal may see that an internal queue exists, unless it is a history.
func (c *Client) checkOwner(v access.Verb, name string) error {
	p := &c.principal
	operatorMay := p.Operator && v&access.Write == 0
	brokerMay := p.Broker && (v == access.See || operatorMay)
	mayUse := hasAnyPrefix(name, p.OwnedPrefixes) || brokerMay
	if !c.ReservedQueue(name) || mayUse && !c.engine.histories.isHistory(name) {
		return nil
	}
	return &denial{kind: "queue", verb: v, resource: name, reserved: true}
}

// Bindings, forwarding rules and move tasks forward messages on a client's behalf. Setting one up therefore requires
// the permissions needed to forward by hand: Read on the source and Write on the destination.

// authorizeBind checks that c may bind the queue to the given topic filter. If permission is denied, the caller must
// record that in the audit log.
func (c *Client) authorizeBind(filter, name string) (permit, error) {
	if err := c.check(access.Manage|access.Write, name); err != nil {
		return permit{}, err
	}
	return c.permitUnless(c.checkSubscribe(filter), name)
}

// authorizeMove checks that c may start a move task. A task without a destination or filter returns dead letters to their
// original queues, and needs only the Manage permission on the source queue. Any other task also needs Read on the
// source, since even a filter's count reveals content, and Write on the destination if it has one.
func (c *Client) authorizeMove(o *MoveOptions) (permit, error) {
	if o.Destination == "" && o.Filter.IsZero() {
		return c.authorize(access.Manage, o.Source)
	}
	allowed, err := c.authorize(access.Manage|access.Read, o.Source)
	if err != nil || o.Destination == "" {
		return allowed, err
	}
	if err := c.check(access.Write, o.Destination); err != nil {
		return permit{}, c.auditDenial(err)
	}
	return c.permitUnless(c.auditDenial(c.checkUnvalidated(o.Destination, Target{Queue: o.Source})), o.Source)
}

// authorizeConfigure checks a configuration change that adds a forwarding rule or a dead-letter queue. The client needs
// the Read permission on the named queue and the Write permission on each new destination. If permission is denied, the
// caller must record that in the audit log.
func (c *Client) authorizeConfigure(name string, from, to *settings.QueueConfig) error {
	had := from.Destinations(name)
	for _, target := range to.Destinations(name) {
		if slices.Contains(had, target) {
			continue
		}
		if err := cmp.Or(c.check(access.Read, name), c.checkDestination(target)); err != nil {
			return err
		}
	}
	if target := to.Redelivery.DeadLetterQueue; target != from.Redelivery.DeadLetterQueue {
		return c.checkUnvalidated(settings.DeadLetterName(target, name), Target{Queue: name})
	}
	return nil
}

// checkDestination checks that c may have a queue pass messages to a destination. A client can never choose an internal
// queue, even one of its own frontend, because the frontend does not see the name after its placeholder is expanded.
func (c *Client) checkDestination(to settings.Destination) error {
	switch {
	case to.Filter == settings.AnyTopic: // see forwarder.authorizeChosenTopic
		return nil
	case to.Filter != "":
		return c.checkTopic(access.Write, to.Filter)
	case !c.principal.Broker && c.ReservedQueue(to.Queue):
		return &denial{kind: "queue", verb: access.Write, resource: to.Queue, reserved: true}
	}
	return c.check(access.Write, to.Queue)
}

// recordDestinations records in rec that c has chosen the destinations that the old record, which may be nil, lacks. The other
// destinations keep their users, unless c takes them over.
func (c *Client) recordDestinations(rec, old *record.Queue) {
	rec.Grants = nil
	for _, to := range rec.Config.Destinations(rec.Name) {
		if old != nil && slices.Contains(old.Config.Destinations(old.Name), to) && !c.takesOver(to, rec, old) {
			if g := old.GrantFor(to); g != nil {
				rec.Grants = append(rec.Grants, g)
			}
		} else if u := c.ruleAuthor(to); u != nil {
			rec.Grants = append(rec.Grants, &record.Grant{To: to, By: *u})
		}
	}
	c.recordAdopted(rec, old)
}

// takesOver reports whether c becomes the user of a stopped rule, which restarts it. A rule stops when the user who set it loses
// access. Only a change to the rule itself restarts it, so that an operator cannot do so by accident, such as by pausing the queue.
func (c *Client) takesOver(to settings.Destination, rec, old *record.Queue) bool {
	return c.imported == nil && setsRule(to, rec, old) && !c.engine.mayPassTo(old, to) && c.checkForward(rec.Name, to) == nil
}

// setsRule reports whether the update from old to rec adds or changes a rule for a destination that both records have.
//
// All rules for one destination share a user. A change to the dead-letter settings therefore counts only if no forwarding rule
// has the same destination. It would otherwise restart that rule too, which passes on all messages.
func setsRule(to settings.Destination, rec, old *record.Queue) bool {
	now, was := &rec.Config.Forwarding, &old.Config.Forwarding
	switch {
	case to.Filter != "":
		return now.PublishTopic != was.PublishTopic
	case now.LeadsTo(to.Queue):
		return now.ForwardTo == to.Queue && was.ForwardTo != to.Queue ||
			slices.Contains(now.CopyTo, to.Queue) && !slices.Contains(was.CopyTo, to.Queue)
	default:
		dead, wasDead := &rec.Config.Redelivery, &old.Config.Redelivery
		return dead.DeadLetterQueue != wasDead.DeadLetterQueue || dead.MaxReceives != wasDead.MaxReceives
	}
}

// checkForward checks that c may pass the messages of the named queue to a destination.
func (c *Client) checkForward(name string, to settings.Destination) error {
	if c.ReservedQueue(name) {
		return c.checkDestination(to) // the queue's frontend decides who may read it
	}
	return cmp.Or(c.checkQueue(access.Read, name), c.checkDestination(to))
}

// mayPassTo reports whether a queue may pass messages to a destination now. That is false if a client chose the
// destination, and its user has since lost the permissions for that. A denial is recorded in the audit log.
func (e *Engine) mayPassTo(rec *record.Queue, to settings.Destination) bool {
	g := rec.GrantFor(to)
	version := e.aclVersion.Load()
	if g == nil || g.Allowed.Load() == version {
		return true
	}
	if c := e.actAs(g.By); c.auditDenial(c.checkForward(rec.Name, to)) != nil {
		return false
	}
	g.Allowed.Store(version)
	return true
}

// authorizeDeclare checks that the client may create the queue. Declaring a queue that already exists needs less
// permission: the queue only has to be visible to the client. If the client may see the existing queue but may not
// create it, authorizeDeclare returns that queue and a nil error.
func (c *Client) authorizeDeclare(
	ctx context.Context, name string, cfg *settings.QueueConfig, bindings []Binding,
) (allowed permit, existing Queue, err error) {
	allowed, err = c.authorizeOwner(access.Manage|access.Write, name)
	if err != nil {
		return permit{}, Queue{}, err
	}
	err = c.check(access.Manage, name)
	if err == nil {
		err = c.authorizeConfigure(name, new(settings.QueueConfig), cfg)
	}
	// Creating a subscription requires the Manage permission if the subscription could make other clients' publishes
	// fail or slow. There are two such cases:
	//   - Its queue uses settings.OverflowReject, so publishes fail once the queue is full.
	//   - Its queue is FIFO. It stores a deduplication entry for each copy, and a message group for each topic.
	//
	// So does raising a limit that the operator has set in a policy.
	if err == nil && cfg.Charge == settings.ChargeSubscription {
		affectsPublishers := cfg.Overflow == settings.OverflowReject || cfg.Kind == settings.KindFIFO
		if affectsPublishers || c.engine.resolver.raisesLimits(name, cfg, bindings) {
			err = c.checkQueue(access.Manage, name)
		}
	}
	for i := range bindings {
		if err == nil {
			_, err = c.authorizeBind(bindings[i].Filter, name)
		}
	}
	if err == nil {
		return allowed, Queue{}, nil
	}
	if c.check(access.See, name) != nil {
		return permit{}, Queue{}, c.auditDenial(err)
	}
	existing, lookupErr := c.Touch(ctx, name)
	if errors.Is(lookupErr, ErrShardUnavailable) && c.routed(onHomeShard, name) {
		// An existing queue can be declared while the home shard is down.
		if q, err := c.Local().Queue(ctx, name); err == nil {
			return allowed, q, nil
		}
	}
	if errors.Is(lookupErr, ErrNoQueue) {
		return permit{}, Queue{}, c.auditDenial(err)
	}
	allowed, err = c.permitUnless(lookupErr, name)
	return allowed, existing, err
}

// authorizeDeclareMemory checks that the client may create the memory queue.
func (c *Client) authorizeDeclareMemory(name string, cfg *settings.QueueConfig) (permit, error) {
	if _, err := c.authorizeOwner(access.Manage|access.Write, name); err != nil {
		return permit{}, err
	}
	if _, err := c.authorize(access.Manage, name); err != nil {
		return permit{}, err
	}
	deadLetterQueue := settings.DeadLetterName(cfg.Redelivery.DeadLetterQueue, name)
	return c.permitUnless(c.auditDenial(c.checkUnvalidated(deadLetterQueue, Target{Queue: name})), name)
}

// AccessChanged returns a channel that is closed at the next call of [Engine.Reauthorize].
func (c *Client) AccessChanged() <-chan struct{} { return c.engine.aclVersion.Load().ended }

func (c *Client) checkSubscribe(filter string) error {
	readsSome := func(r *access.Rights) bool {
		return r.Topic(access.Read, filter) || r.Within(access.Read, filter) != nil
	}
	if c.allows(c.rights(), readsSome) {
		return nil
	}
	return c.checkTopic(access.Read, filter)
}

// ReadableBy reports whether the ACL lets c read the target's queue, or else every topic that its filter matches.
func (t Target) ReadableBy(c *Client) bool {
	if t.Queue == "" {
		return c.mayRead(t.Topic)
	}
	return c.checkQueue(access.Read, t.Queue) == nil
}

// mayRead reports whether c may read a topic. A message without a topic is not subject to topic rules.
func (c *Client) mayRead(topic string) bool {
	return topic == "" || c.allows(c.rights(), func(r *access.Rights) bool { return r.Topic(access.Read, topic) })
}

// AdmitDelivery checks, just before a subscription delivers d, that the subscriber c may still read the message's
// topic. The ACL may have changed since the message was queued. If the result is false, the message has been counted as
// discarded, and the caller must delete it.
//
// AdmitDelivery takes no engine locks.
func (c *Client) AdmitDelivery(d *Delivery) bool {
	topic := unsafe.String(unsafe.SliceData(d.Topic), len(d.Topic))
	if r := c.enabledRights(); r == nil || topic == "" || r.Topic(access.Read, topic) {
		return true
	}
	c.engine.refused[refusedDenied].Add(1)
	c.engine.discards.Add(discard.Denied, string(d.Topic), 1)
	// The client may not read the topic. Call Authorize anyway, because it records the denial in the audit log.
	return c.Authorize(OnTopic(access.Read, string(d.Topic))) == nil
}

// ReadableSelector returns a selector that matches only messages whose topics c may read. It returns nil if c may read
// every topic that the filter matches.
//
// Use the selector when users with different permissions share a subscription. Messages that c may not read then stay
// in the queue for the other users.
//
// The result is valid until the channel from [Client.AccessChanged] is closed.
func (c *Client) ReadableSelector(filter string) *selector.Selector {
	r := c.rights()
	if r == nil || r.Topic(access.Read, filter) {
		return nil
	}
	if r = r.Within(access.Read, filter); r == nil {
		r = new(access.Rights)
	}
	return selector.ByTopic(r.Key(), func(topic string) bool { return r.Topic(access.Read, topic) })
}

// replyTopicPrefix starts the name of a temporary reply topic.
const replyTopicPrefix = match.ReplyTopicPrefix

// authorizePublish checks that c may publish p.
//
// A client needs no permission to publish to a temporary reply topic that is still in use. Knowing the topic's name is
// enough. Such a publish has two restrictions if the ACL would have denied it: it cannot be stored, as a retained or
// delayed message is, and it reaches only the client that owns the topic.
func (c *Client) authorizePublish(p *TopicPublish) (permit, error) {
	if c.principal.Broker && countExternal(p.Messages) == 0 {
		return permit{client: c}, nil // the broker's own messages may use reserved topics
	}
	delayed := func(m Message) bool { return m.Delay > 0 }
	if strings.HasPrefix(p.Topic, replyTopicPrefix) && !p.Retain && !slices.ContainsFunc(p.Messages, delayed) {
		if r := c.rights(); r != nil && !r.Topic(access.Write, p.Topic) && (p.Reply || c.isLiveReplyTopic(p.Topic)) {
			p.ownerOnly = true
			return permit{client: c}, nil
		}
	}
	return c.authorizeTopic(OnTopic(access.Write, p.Topic))
}

func (c *Client) isLiveReplyTopic(topic string) bool {
	var buf [4]*binding
	for _, b := range c.engine.bindings.tree.Append(buf[:0], topic) {
		if b.ownsReplyTopic(topic) && c.ReservedQueue(b.Queue) {
			return true
		}
	}
	return false
}

// aclVersion is the period during which cached ACL decisions are valid. Each call of Engine.Reauthorize or
// Engine.ReauthorizeStored starts a new period.
type aclVersion struct {
	ended     chan struct{}
	unlimited bindingAccess // the "allow every topic" decision, shared by all unrestricted bindings
}

func newACLVersion(ended chan struct{}) *aclVersion {
	v := &aclVersion{ended: ended}
	v.unlimited = bindingAccess{version: v, all: true}
	return v
}

// Reauthorize applies the current ACL and users to existing bindings and waiting receives; see [Users].
func (e *Engine) Reauthorize() {
	close(e.aclVersion.Swap(newACLVersion(make(chan struct{}))).ended)
	if e.users.ACL() == nil {
		return
	}
	for _, q := range e.queues.all() {
		q.mu.lockAsIs()
		// Wake the waiting receives, so that they check their permissions again. Skip queues that belong to a single
		// session: there can be very many, and their messages are checked against the ACL on delivery anyway.
		if q.memory == nil && !q.rec.Config.InOrder {
			q.wakeAllLocked()
		}
		q.mu.Unlock()
	}
}

// ReauthorizeStored is like Reauthorize, but affects only bindings and forwarding rules, and takes constant time. It is
// enough if no connected client's permissions have changed.
func (e *Engine) ReauthorizeStored() {
	old := e.aclVersion.Load()
	// The swap fails only if another call has just started a new period.
	e.aclVersion.CompareAndSwap(old, newACLVersion(old.ended))
}

// Account returns the quota account of the client's user. If the client acts as the broker itself, the result is the
// zero Account, which has no limits.
func (c *Client) Account() quota.Account {
	if c.principal.Broker {
		return quota.Account{}
	}
	return c.engine.quotas.Account(c.principal.Name)
}

// TakeQuota counts one subscription or temporary queue toward the user's quota, or returns ErrQuota. To give the quota
// back, the frontend uses [Client.Account].
//
// The core itself counts the other resources: stored queues, retained messages and publishes.
func (c *Client) TakeQuota(r quota.Resource) error {
	if c.principal.Broker {
		return nil
	}
	if c.Account().Limited(r) {
		if err := c.engine.queueUsage.loadFor(c, r); err != nil {
			return err
		}
	}
	return c.engine.quotas.Take(c.principal.Name, r)
}

// limitRate counts n published messages toward the user's publish rate. It returns ErrQuota if they exceed the user's
// rate limit.
func (c *Client) limitRate(n int) error {
	if c.principal.Broker {
		return nil
	}
	return c.engine.quotas.Publish(c.principal.Name, n)
}

// User returns the identity under which the broker later acts for c, or nil if c is the broker itself. An anonymous client
// has one too, because an ACL may be added later.
func (c *Client) User() *access.User {
	p := &c.principal
	if p.Broker {
		return nil
	}
	return &access.User{Name: p.Name, ClientID: p.ClientID, Groups: p.Groups, Listed: p.Listed}
}

// HasShare reports whether the client's user may take only a share of a limited resource. Without an ACL, anonymous clients
// are not one user among others, and may take all of it.
func (c *Client) HasShare() bool {
	return !c.principal.Broker && (c.principal.Name != "" || c.acl() != nil)
}

// hasShare is [Client.HasShare] for a result of [Client.User].
func (e *Engine) hasShare(u *access.User) bool { return u != nil && e.actAs(*u).HasShare() }

// actAs returns a client with the current permissions of a result of Client.User.
func (e *Engine) actAs(u access.User) *Client {
	p := Principal{Name: u.Name, ClientID: u.ClientID, Groups: u.Groups, Listed: u.Listed}
	return &Client{engine: e, principal: p}
}

// actAfter is like actAs, with the permissions that the user would have after a change, which may be nil.
func (e *Engine) actAfter(u access.User, change *AccessChange) *Client {
	c := e.actAs(u)
	c.assumed = change
	return c
}

// A denial is an ErrForbidden that names the missing permission.
type denial struct {
	user     string
	kind     string // "queue", "topic" or "schedule"
	verb     access.Verb
	resource string
	reserved bool // the name belongs to another plugin
}

func (d *denial) Error() string {
	if d.reserved {
		return fmt.Sprintf("%v: the name %q is reserved for internal queues", ErrForbidden, d.resource)
	}
	return fmt.Sprintf("%v: user %q, %s %q", ErrForbidden, d.user, d.kind, d.resource)
}

func (*denial) Unwrap() error { return ErrForbidden }

// action returns the action name for the audit log, such as "queue.write". If the operation needed several permissions,
// the name reflects the strongest one.
func (d *denial) action() string {
	switch {
	case d.verb&access.Manage != 0:
		return d.kind + ".manage"
	case d.verb&access.Write != 0:
		return d.kind + ".write"
	case d.verb&access.Read != 0:
		return d.kind + ".read"
	}
	return d.kind + ".access"
}

// Audit lets a frontend write an audit log entry for an event that the core does not see. The entry includes the
// client's user, protocol and address.
//
// Audit does nothing for a client that acts as the broker itself (Principal.Broker). The admin API uses such a client,
// and writes its audit log entries without this method.
func (c *Client) Audit(kind audit.Kind, action, resource string) {
	if p := &c.principal; !p.Broker {
		c.engine.audit.Record(audit.Entry{
			Kind: kind, Protocol: p.Protocol, User: p.Name, Remote: p.Remote, Action: action, Resource: resource,
		})
	}
}

// auditDenial writes an audit log entry if err reports a missing permission. It returns err unchanged.
func (c *Client) auditDenial(err error) error {
	if d, ok := errors.AsType[*denial](err); ok {
		c.Audit(audit.Denied, d.action(), match.HideToken(d.resource))
	}
	return err
}

// auditChange writes an audit log entry for a change to a queue. It skips the internal queues of frontends. Call it
// before waiting for the change to commit. If the client stops waiting, the change still takes effect and must still be
// logged.
func (c *Client) auditChange(action, queue string) {
	if !c.ReservedQueue(queue) {
		c.Audit(audit.Changed, action, queue)
	}
}
