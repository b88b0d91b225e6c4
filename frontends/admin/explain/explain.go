// Package explain turns facts about a queue into sentences that say why its messages are not moving, and what to do.
// The admin API returns these sentences, and the command line and the console show them unchanged.
package explain

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/plugins"
)

// Finding is one reason why messages are not moving.
type Finding = plugins.Finding

// Queue holds what is known about a queue as a whole. Times in this package are in Unix milliseconds.
type Queue struct {
	Name   string
	Config *settings.QueueConfig
	Now    int64

	Ready, Blocked, InFlight, Delayed int64
	Consumers                         int   // see core.Engine.Consumers
	Polling                           bool  // see core.Engine.Polling
	Unreachable                       []int // shards that have a partition and have not responded
	Shards                            []Shard
	DeadLetters                       bool     // the queue is a dead-letter queue
	MissingTargets                    []string // queues in its forwarding rules that do not exist

	StoppedRules map[settings.Destination]string // see core.Engine.StoppedRules
}

// Shard holds what one shard knows about a queue.
type Shard struct {
	inspect.Facts
	Number        int
	Subscriptions []Subscription   // of the clients that are connected to the shard
	Offline       *plugins.Session // the session that the queue belongs to, if it has no connection
	Plugins       []Finding        // see plugins.QueueExplainer
}

// Subscription is a subscription to the queue, with its connection.
type Subscription struct {
	plugins.Subscription
	Receiver inspect.Client
	Volatile bool // the connection consumes an internal queue, which closing it may delete
}

// recent is how long a polling client counts as a consumer after its last receive, and how long a consumer may take for
// a message before that is worth an operator's attention.
const recent = 60_000

// brief is how long after an acknowledgement a queue or a consumer counts as busy. In a busy queue, it is normal that
// consumers are at their limit and that groups wait for this long.
const brief = 3000

// explainer collects the findings for a queue.
type explainer struct {
	*Queue
	subscriptions []Subscription // of all shards
	findings      []Finding
	busy          bool // a message has just been acknowledged
	failing       bool // deliveries keep failing
	normal        int  // number of findings that are normal in a busy queue
}

// Explain returns at least one finding, the most important first.
func Explain(q *Queue) []Finding {
	x := explainer{Queue: q}
	for i := range q.Shards {
		x.subscriptions = append(x.subscriptions, q.Shards[i].Subscriptions...)
		x.findings = append(x.findings, q.Shards[i].Plugins...)
		x.busy = x.busy || q.Now-q.Shards[i].AckedAt < brief
	}
	if q.Config.Paused() {
		x.add("paused", "Resume the queue to deliver them.", x.command("resume"),
			"Delivery was paused %s. Consumers get no messages, and the queue has %s waiting.",
			x.ago(q.Config.PausedAt), messages(q.Ready+q.Blocked))
	}
	for _, shard := range q.Unreachable {
		x.add("shard_unreachable", "Bring the shard's nodes back.", "broker shard ls",
			"Shard %d has a partition of this queue, but is unreachable or suspended. "+
				"Its messages are neither delivered nor counted here.", shard)
	}
	for _, target := range q.MissingTargets {
		x.add("forward_target_missing",
			"Create that queue, or correct the forward_to or copy_to setting.", x.command("show"),
			"Messages are not forwarded to the queue %q, because it does not exist.", target)
	}
	x.stoppedRules()
	waiting := q.Ready+q.Blocked > 0 && !q.Config.Paused()
	if waiting && !x.scheduled() {
		x.noConsumer()
	}
	x.eachShard(x.failures)
	if waiting {
		x.deliveryRate()
		x.memoryWaits()
		x.fullConsumers(func(s Subscription) bool { return s.AtLimit || s.Stalled })
		from := len(x.findings)
		x.precedence()
		x.normalIf(true, from)
		x.eachShard(x.deliveryLimits)
	} else {
		x.fullConsumers(func(s Subscription) bool { return s.Stalled && x.Now-s.AckedAt >= brief })
	}
	if q.Ready+q.Blocked == 0 && !q.Config.Paused() {
		x.eachShard(x.unevenPrefetch)
	}
	x.eachShard(x.groups)
	x.eachShard(x.delays)
	x.eachShard(x.refusals)
	x.growth()
	x.conclude()
	x.eachShard(x.skippedSettings)
	return x.findings
}

// add appends a finding, unless another shard has had the same one.
func (x *explainer) add(code, advice, command, format string, args ...any) {
	f := Finding{Code: code, Text: fmt.Sprintf(format, args...), Advice: advice, Command: command}
	if !slices.Contains(x.findings, f) {
		x.findings = append(x.findings, f)
	}
}

// normalIf marks the findings from the given index on as normal, and removes their advice, if the queue is busy and the
// condition holds.
func (x *explainer) normalIf(condition bool, from int) {
	for i := from; x.busy && condition && i < len(x.findings); i++ {
		x.findings[i].Advice = ""
		x.findings[i].Command = ""
		x.normal++
	}
}

func (x *explainer) eachShard(explain func(*Shard)) {
	for i := range x.Shards {
		explain(&x.Shards[i])
	}
}

// LastPoll returns the time and the client of the latest receive that did not belong to a subscription, or zero values.
func (q *Queue) LastPoll() (at int64, by *inspect.Client) {
	for i := range q.Shards {
		if s := &q.Shards[i]; s.PolledAt > at {
			at = s.PolledAt
			by = s.Poller
		}
	}
	return at, by
}

// scheduled reports whether the queue holds schedules or delayed topic messages. Only the broker itself consumes it.
func (x *explainer) scheduled() bool { return strings.HasPrefix(x.Name, settings.ScheduledPrefix) }

func (x *explainer) noConsumer() {
	waiting := messages(x.Ready + x.Blocked)
	for i := range x.Shards {
		if s := x.Shards[i].Offline; s != nil {
			advice := "They are delivered when the client connects again. The session never expires."
			if s.Expires != 0 {
				advice = fmt.Sprintf("They are delivered if the client connects again before the session expires %s.",
					x.until(s.Expires))
			}
			x.add("session_offline", advice, "broker session ls --client-id="+printable.ShellWord(s.ClientID),
				"The queue belongs to the persistent session of client %q, which is offline. It has %s waiting.",
				s.ClientID, waiting)
			return
		}
	}
	const advice = "Start a consumer, or check that it uses this queue's name and may read the queue."
	browsers := 0
	for _, s := range x.subscriptions {
		if s.Description.Browser {
			browsers++
		}
	}
	switch at, by := x.LastPoll(); {
	case x.Consumers > browsers, x.Now-at < recent,
		slices.ContainsFunc(x.findings, func(f Finding) bool { return f.Consumer }):
	case x.DeadLetters:
		x.add("dead_letters", "Fix the cause of the failures, "+
			"and then return the messages with 'broker queue redrive'.", x.command("failures"),
			"This is a dead-letter queue without a consumer. It has %s waiting for an operator.", waiting)
	case x.Polling:
		x.add("no_consumer", "If they are busy, add consumers. If they have stopped, start them.", x.command("consumers"),
			"The queue has %s waiting. Polling clients hold other messages, but have not asked for more recently.", waiting)
	case at == 0:
		x.add("no_consumer", advice, "", "The queue has %s waiting, but no consumer: "+
			"no client is subscribed, and none has polled recently.", waiting)
	default:
		x.add("no_consumer", advice, "", "The queue has %s waiting, but no consumer: "+
			"no client is subscribed, and the last receive was %s, by %v.", waiting, x.ago(at), by)
	}
}

// longestPoll is the longest time for which a receive waits before its client polls again.
const longestPoll = 20_000

// memoryWaits reports deliveries that wait for the client budget.
func (x *explainer) memoryWaits() {
	subscriberWaits := slices.ContainsFunc(x.subscriptions, func(s Subscription) bool { return s.NeedsMemory })
	pollWaits := slices.ContainsFunc(x.Shards, func(s Shard) bool { return x.Now-s.PollRefusedAt < longestPoll+brief })
	if subscriberWaits || pollWaits {
		x.add("memory_wait", "Lower the prefetch of slow consumers, of any queue, or raise node.memory_limit. "+
			"Meanwhile, the broker closes connections that have read nothing for a minute.", "broker connection ls",
			"Deliveries are waiting for memory, which is full of messages that slow consumers have not read yet.")
	}
	if slices.ContainsFunc(x.Shards, func(s Shard) bool { return x.Now-s.LeaseRefusedAt < brief }) {
		x.add("prefetch_memory", "Lower the prefetch of the consumers that hold the most messages, of any queue, "+
			"or raise node.memory_limit.", "broker connection ls",
			"Consumers get less than their prefetch, because memory for unacknowledged messages is short. "+
				"Batch consumers take turns.")
	}
}

// fullConsumers names the consumers for which isFull is true, starting with those that have been silent longest.
func (x *explainer) fullConsumers(isFull func(Subscription) bool) {
	full := slices.DeleteFunc(slices.Clone(x.subscriptions), func(s Subscription) bool { return !isFull(s) })
	slices.SortStableFunc(full, func(a, b Subscription) int { return cmp.Compare(a.AckedAt, b.AckedAt) })
	for _, s := range full[:min(len(full), inspect.MaxExamples)] {
		from := len(x.findings)
		acked := "It has not acknowledged any message."
		if s.AckedAt != 0 {
			acked = fmt.Sprintf("Its last acknowledgement was %s.", x.ago(s.AckedAt))
		}
		advice := "If the application is stuck, close its connection, which returns its messages to the queue."
		command := "close"
		unacknowledging := s.Stalled && s.Prefetch == 0 // as with ack:auto, which loses the messages that are unread
		if s.Volatile || unacknowledging {
			advice = "Check the application."
			command = "show"
		}
		if x.Now-s.AckedAt < recent && !x.failing {
			advice = "Messages move only as fast as it acknowledges them, so more consumers may help. " + advice
		}
		command = fmt.Sprint("broker connection ", command, " ", s.Receiver.Connection)
		switch {
		case s.Stalled:
			x.add("consumer_not_reading", advice, command,
				"The consumer on %v is not reading its messages.", &s.Receiver)
		case s.Prefetch == 0:
			x.add("prefetch_limit", advice, command,
				"The consumer on %v has no prefetch, and is not asking for a message. %s", &s.Receiver, acked)
		case s.AdaptivePrefetch:
			x.add("prefetch_limit", "If the client acknowledges in batches, raise the limit. "+
				"Otherwise, check the application.", x.raisePrefetch(s.Topic),
				"The consumer on %v is at the limit of %d unacknowledged messages that the broker has chosen for it. "+
					"A prefetch setting or policy replaces that limit. %s", &s.Receiver, s.Prefetch, acked)
		case s.Unacked < s.Prefetch:
			x.add("prefetch_limit", advice, command,
				"The consumer on %v has used its credit or its prefetch limit in bytes, such as STOMP's "+
					"consumer-window-size, with %s unacknowledged. %s", &s.Receiver, messages(int64(s.Unacked)), acked)
		default:
			x.add("prefetch_limit", advice, command,
				"The consumer on %v is at its prefetch limit, with %s unacknowledged and a limit of %d. %s",
				&s.Receiver, messages(int64(s.Unacked)), s.Prefetch, acked)
		}
		x.normalIf(x.Now-s.AckedAt < brief, from)
	}
	if more := len(full) - inspect.MaxExamples; more > 0 {
		x.add("prefetch_limit", "", x.command("consumers"), "Other consumers that take no more messages: %d.", more)
		x.normalIf(x.Now-full[inspect.MaxExamples].AckedAt < brief, len(x.findings)-1)
	}
}

// raisePrefetch returns a command that gives the subscribers of the queue, or of its topic filter, a large prefetch.
func (x *explainer) raisePrefetch(filter string) string {
	const prefetch = "1000"
	if x.Config.Kind == settings.KindMemory { // the queue ends with its connection
		name := fmt.Sprintf("prefetch-%x", crc32.ChecksumIEEE([]byte(filter)))
		return printable.Command("broker", "policy", "set", name,
			"--apply-to", "non-durable", "--match", filter, "--prefetch", prefetch)
	}
	return x.command("set --prefetch " + prefetch)
}

// unevenPrefetch reports a subscriber that has long held messages which an idle consumer could be processing.
func (x *explainer) unevenPrefetch(s *Shard) {
	for _, h := range s.Holders {
		i := slices.IndexFunc(x.subscriptions, func(s Subscription) bool {
			frozen := s.Stalled && x.Now-s.AckedAt >= recent // a lower prefetch would not help
			return h.Receiver != nil && s.Receiver == *h.Receiver && s.Unacked > 1 && !frozen
		})
		heldLong := h.Since != 0 && x.Now-h.Since >= recent
		if i < 0 || !heldLong || s.Exclusive != nil || !x.hasIdleConsumer(x.subscriptions[i].Description.Selector) {
			continue
		}
		x.add("uneven_prefetch", "Lower its prefetch, so that the consumers share the messages. "+
			"If the application is stuck, close its connection, which returns its messages to the queue.",
			fmt.Sprint("broker connection close ", h.Receiver.Connection),
			"Another consumer is idle, while the consumer on %v holds %s%s, the oldest%s.",
			h.Receiver, messages(int64(h.Messages)), x.on(s), x.since(h.Since))
	}
}

// hasIdleConsumer reports whether a consumer is asking in vain for the messages that a selector matches.
func (x *explainer) hasIdleConsumer(selector string) bool {
	if at, _ := x.LastPoll(); x.Now-at < longestPoll+brief {
		return true
	}
	return slices.ContainsFunc(x.subscriptions, func(s Subscription) bool {
		accepts := s.Description.Selector == "" || s.Description.Selector == selector
		return accepts && s.Unacked == 0 && !s.AtLimit && !s.Stalled && !s.Description.Browser
	})
}

// precedence reports a consumer that keeps messages from others that have room for them.
func (x *explainer) precedence() {
	free := slices.DeleteFunc(slices.Clone(x.subscriptions), func(s Subscription) bool {
		return s.AtLimit || s.Stalled || s.NeedsMemory || s.Description.Browser
	})
	for i := range x.Shards {
		if r := x.Shards[i].Exclusive; r != nil {
			if len(x.subscriptions) > 1 {
				x.add("exclusive_consumer", "The next consumer takes over when it leaves.", x.command("consumers"),
					"The consumer on %v is exclusive, so the queue's other subscribers get no messages.", r)
			}
			return
		}
	}
	byPriority := func(a, b Subscription) int { return cmp.Compare(a.Description.Priority, b.Description.Priority) }
	if len(free) == 0 || x.Ready == 0 {
		return
	}
	if top := slices.MaxFunc(free, byPriority); byPriority(slices.MinFunc(free, byPriority), top) < 0 {
		x.add("consumer_priority",
			"Give the consumers the same priority to share the messages.", x.command("consumers"),
			"The consumer on %v has priority %d. Consumers with a lower priority get only the messages "+
				"that it cannot take.", &top.Receiver, top.Description.Priority)
	}
}

func (x *explainer) deliveryLimits(s *Shard) {
	const settle = "Make sure that consumers delete or acknowledge the messages that they have processed."
	if s.InFlightLimit > 0 {
		x.add("in_flight_limit", settle, "", "The queue has reached the limit of %d messages in flight%s, "+
			"so receives get no more.", s.InFlightLimit, x.on(s))
	} else if s.NoLeaseMemory && s.Backoff > 0 {
		advice := "Delivery continues when the retries are due. " +
			"To avoid this, shorten the redelivery delay or raise node.memory_limit."
		if len(s.Holders) > 0 {
			advice += " " + settle
		}
		x.add("in_flight_limit", advice, "",
			"The messages that wait for a retry or are in flight%s have used their share of node.memory_limit, "+
				"so receives get no more.", x.on(s))
	} else if s.NoLeaseMemory {
		x.add("in_flight_limit", settle, "",
			"The messages in flight%s have used their share of node.memory_limit, so receives get no more.", x.on(s))
	}
	if s.Lookahead > 0 {
		x.add("lookahead_exhausted",
			"Delivery continues when the consumers of those groups take their messages.", x.command("consumers"),
			"The next %d messages%s belong to groups of other consumers. "+
				"A consumer with room searches no further, so later messages wait too.", s.Lookahead, x.on(s))
	}
	if x.Ready == 0 {
		return
	}
	from := len(x.findings)
	for _, text := range s.Unmatched {
		which := "any ready message"
		if x.Config.Kind == settings.KindFIFO {
			which = "the first message of any ready group"
		}
		x.add("selector_no_match", "Compare the selector with the messages' attributes, "+
			"or add a consumer without a selector.", x.command("peek -o json"),
			"A consumer is waiting with the selector %.200q, which does not match %s%s.", text, which, x.on(s))
	}
	takesAll := func(s Subscription) bool { return s.Description.Selector == "" }
	x.normalIf(slices.ContainsFunc(x.subscriptions, takesAll), from)
}

func (x *explainer) groups(s *Shard) {
	for _, g := range s.Groups {
		if g.Message == "" && g.Reason != inspect.GroupConsumer {
			continue // the message has just been deleted
		}
		from := len(x.findings)
		group := "A group"
		if g.Name != "" {
			group = fmt.Sprintf("Group %q", g.Name)
		}
		group += fmt.Sprintf(" has %s waiting", messages(g.Waiting))
		remove := x.command("rm-message", g.Message)
		const skip = " To give up on that message, delete it."
		switch h := g.Holder; g.Reason {
		case inspect.GroupInFlight:
			advice := "The group continues when that message is acknowledged or its receiver disconnects."
			if h.Until != 0 {
				advice = fmt.Sprintf("The group continues when that message is deleted, "+
					"or when its visibility timeout ends %s.", x.until(h.Until))
			}
			x.add("group_blocked", advice+skip, remove,
				"%s behind message %v, which is held by %v%s.", group, g.Message, h.Receiver, x.since(h.Since))
		case inspect.GroupBackoff:
			x.add("group_blocked", "The group continues with that message."+skip, remove,
				"%s behind message %v, which was released with a delay and is retried %s.",
				group, g.Message, x.until(h.Until))
		case inspect.GroupConsumer:
			if !x.Config.Paused() && !x.rateLimited() {
				x.add("group_assigned", "The group continues when that consumer acknowledges messages or disconnects.",
					x.command("consumers"),
					"%s for the consumer on %v, to which the group is assigned.", group, h.Receiver)
			}
		case inspect.GroupSelector:
			x.add("group_selector_mismatch", "Other subscribers cannot take the group until that consumer leaves. "+
				"Correct its selector."+skip, remove,
				"%s, starting with message %v. The group is assigned to the consumer on %v, "+
					"whose selector %.200q does not match.", group, g.Message, h.Receiver, g.Selector)
		case inspect.GroupNoMatch:
			x.add("group_selector_mismatch", "Add a consumer that accepts it."+skip, remove,
				"%s, because no waiting consumer's selector matches its first message, %v.", group, g.Message)
		}
		// If a group's consumer is stuck, fullConsumers says so.
		heldBriefly := g.Reason == inspect.GroupInFlight && x.Now-g.Holder.Since < brief
		x.normalIf(g.Reason == inspect.GroupConsumer || heldBriefly, from)
	}
	if s.MoreGroups > 0 {
		x.add("more_groups", "", x.command("peek --state blocked"),
			"Other groups that are waiting%s: %d.", x.on(s), s.MoreGroups)
		x.normalIf(true, len(x.findings)-1)
	}
}

func (x *explainer) delays(s *Shard) {
	if s.Backoff > 0 && x.scheduled() {
		x.add("backoff", "They also wait while their user is disabled.", "broker status",
			"The broker has postponed %s that it could not send yet. It tries again %s.",
			messages(int64(s.Backoff)), x.until(s.BackoffUntil))
	} else if s.Backoff > 0 {
		x.add("backoff", "If they keep failing, check the consumer's log and the queue's redelivery settings.",
			x.command("peek --state backoff"),
			"Consumers have released %s with a delay%s. The next retry is %s.",
			messages(int64(s.Backoff)), x.on(s), x.until(s.BackoffUntil))
	}
	if s.NextDue != 0 && x.Delayed > 0 {
		advice := "The senders chose these delays."
		if d := x.Config.Delay; d > 0 {
			advice = fmt.Sprintf("The queue's delay setting is %v.", d)
		}
		x.add("delayed", advice, "", "The queue has %s with a delay. The next one%s is due %s.",
			messages(x.Delayed), x.on(s), x.until(s.NextDue))
	}
}

func (x *explainer) refusals(s *Shard) {
	if s.Full {
		effect := "refuses new messages"
		if x.Config.Overflow == settings.OverflowDropOldest {
			effect = "drops its oldest messages to make room for new ones"
		}
		x.add("queue_full", "Consume its messages, or raise its max_messages or max_size setting.", x.command("show"),
			"The queue is full%s, and %s.", x.on(s), effect)
	}
	if x.Now-s.BacklogLimitedAt < recent {
		effect := "refuses new messages"
		switch x.Config.Overflow {
		case settings.OverflowDropOldest:
			effect = "drops its oldest messages"
		case settings.OverflowClose:
			effect = "disconnects its subscriber if the backlog keeps growing"
		}
		x.add("backlog_memory", "Speed up the subscriber, raise node.memory_limit, "+
			"or use a durable subscription or persistent session, whose backlog stays on disk.", x.command("consumers"),
			"The queue keeps its backlog in memory, which is short, so it %s.", effect)
	}
	if s.Refusal != "" {
		x.add("producers_blocked",
			"Consumers are not affected. Sends succeed again once the shortage has ended.", "broker health",
			"Sends%s are refused: %s.", x.on(s), s.Refusal)
	}
}

// conclude says that nothing is wrong if that is so, and names who holds the messages in flight.
func (x *explainer) conclude() {
	slow := slices.ContainsFunc(x.Shards, func(s Shard) bool {
		return len(s.Holders) > 0 && x.Now-s.Holders[0].Since >= recent
	})
	switch at, by := x.LastPoll(); {
	case len(x.findings) > x.normal || slow:
	case !x.busy && slices.ContainsFunc(x.Shards, func(s Shard) bool { return s.Stalled }):
		x.add("stalled", "Check that the consumers delete or acknowledge their messages.",
			x.command("consumers"), "%s", stalledText(x.Ready+x.Blocked, x.InFlight))
	case x.mayBeGrowing():
		f := x.Flow()
		x.findings = slices.Insert(x.findings, 0, Finding{
			Code: "ok", Advice: "Check again in a minute.",
			Text: fmt.Sprintf("Messages are moving, with %s published but only %s acknowledged in the last %s. "+
				"That may be a burst, or the start of a growing backlog.",
				Rate(f.Published), Rate(f.Acknowledged), seconds(f.Seconds)),
		})
	case x.normal > 0:
		x.findings = slices.Insert(x.findings, 0, Finding{
			Code: "ok",
			Text: "Nothing is wrong: messages are moving. What follows is normal in a busy queue.",
		})
	case x.Ready+x.Blocked+x.InFlight+x.Delayed == 0:
		x.empty()
	case x.Ready+x.Blocked == 0:
		x.add("ok", "", "", "Nothing is wrong: no message is waiting for a consumer.")
	case x.Consumers == 0:
		x.add("ok", "If the backlog grows, poll more often or add consumers.", "",
			"Nothing is wrong: the queue has %s ready, and the last receive was %s, by %v.",
			messages(x.Ready), x.ago(at), by)
	default:
		x.add("ok", "If the backlog grows, add consumers.", "",
			"Nothing is wrong: the queue has %s ready, and consumers that are taking them.", messages(x.Ready))
	}
	x.draining()
	x.eachShard(func(s *Shard) {
		for _, h := range s.Holders {
			advice := ""
			if h.Until != 0 {
				advice = fmt.Sprintf("Unless it is deleted, the first returns to the queue %s.", x.until(h.Until))
			}
			if h.Receiver == nil {
				advice += " It may also have been released, and be waiting for a retry."
			}
			x.add("in_flight", strings.TrimSpace(advice), "",
				"In flight%s: %s, held by %v%s.", x.on(s), messages(int64(h.Messages)), h.Receiver, x.since(h.Since))
		}
		if s.MoreHolders > 0 {
			x.add("in_flight", "", x.command("peek --state in_flight"),
				"Other receivers with messages in flight%s: %d.", x.on(s), s.MoreHolders)
		}
	})
}

// skippedSettings names the settings that the queue cannot have, or only in part.
func (x *explainer) skippedSettings(s *Shard) {
	for _, text := range s.SkippedSettings {
		x.add("setting_skipped", "", "", "%s", text)
	}
}

// stoppedRules adds a finding for each forwarding or dead-letter rule that has stopped because the user who set it lost access.
func (x *explainer) stoppedRules() {
	for _, to := range x.Config.Destinations(x.Name) {
		user, stopped := x.StoppedRules[to]
		if !stopped {
			continue
		}
		kind, target := "queue", to.Queue
		restart := "remove the forwarding rule and set it again. Earlier messages are not forwarded afterward."
		if to.Filter != "" {
			kind, target = "topic", x.Config.Forwarding.PublishTopic
		} else if !x.Config.Forwarding.LeadsTo(target) {
			restart = "change dead_letter.max_receives. Until then, dead letters stay in this queue."
		}
		x.add("rule_stopped", "If you want the rule, restore that user's access, or "+restart, x.command("show"),
			"No messages pass to the %s %q: the user %q, who set the rule, is disabled, removed or lacks a permission.",
			kind, target, user)
	}
}

// empty says where to look for a message that the queue does not have.
func (x *explainer) empty() {
	switch f := &x.Config.Forwarding; {
	case f.PublishTopic != "":
		x.add("ok", "To see who gets them, watch the topic while you send one.",
			printable.Command("broker", "topic", "watch", "--", f.TopicFilter()),
			"The queue is empty. It has a rule to publish its messages to the topic %q.", f.PublishTopic)
	case f.ForwardTo != "":
		x.add("ok", "Look for them there.", printable.Command("broker", "queue", "explain", "--", f.ForwardTo),
			"The queue is empty. It has a rule to forward its messages to the queue %q.", f.ForwardTo)
	default:
		x.add("ok", "If you expect messages, trace the queue while you send one. "+
			"A topic's messages arrive only from the time when the queue was subscribed.", x.command("trace"),
			"The queue is empty.")
	}
}

// command returns a "broker queue" command for the queue. The verb may include flags.
func (x *explainer) command(verb string, args ...string) string {
	words := slices.Concat([]string{"broker", "queue"}, strings.Fields(verb), []string{"--", x.Name}, args)
	return printable.Command(words...)
}

// on names a shard, unless there is only one.
func (x *explainer) on(s *Shard) string {
	if len(x.Shards)+len(x.Unreachable) == 1 {
		return ""
	}
	return fmt.Sprint(" on shard ", s.Number)
}

func (x *explainer) ago(at int64) string { return duration(x.Now-at) + " ago" }

// since returns "" if the time is unknown.
func (x *explainer) since(at int64) string {
	if at == 0 {
		return ""
	}
	return fmt.Sprintf(" since %s (%s)", timestamp(at), x.ago(at))
}

func (x *explainer) until(at int64) string {
	return fmt.Sprintf("at %s (in %s)", timestamp(at), duration(at-x.Now))
}

func timestamp(at int64) string { return time.UnixMilli(at).UTC().Format(time.RFC3339) }

func duration(ms int64) string {
	return (time.Duration(max(ms, 0)) * time.Millisecond).Round(time.Second).String()
}

func messages(n int64) string {
	if n == 1 {
		return "1 message"
	}
	return fmt.Sprint(n, " messages")
}
