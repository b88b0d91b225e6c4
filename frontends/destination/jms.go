package destination

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

// MaxConsumers limits a connection's consumers. They also count toward their user's memory and quota of subscriptions.
const MaxConsumers = 10_000

// JMSConsumer describes a consumer or browser, whichever protocol its client uses.
type JMSConsumer struct {
	ID       string // optional; for advisories and statistics
	Selector string // follows the JMS type rules
	Prefetch int    // enforced by the frontend
	// PendingLimit, if positive, limits the messages that wait for a non-durable subscriber beyond its prefetch.
	PendingLimit int

	// These fields have the same meaning as in [SubscribeOptions].
	Durable                    string
	NoLocal, Browse, Exclusive bool
	Unacknowledged             bool
	Priority                   int
}

// ParseConsumerOptions parses the text after the question mark in a name such as "orders?consumer.exclusive=true". Like
// ActiveMQ's client, it skips the options that are not for consumers. Errors wrap [ErrUnsupported] or [ErrInvalid].
func ParseConsumerOptions(options string) (k JMSConsumer, err error) {
	for option := range strings.SplitSeq(options, "&") {
		name, value, _ := strings.Cut(option, "=")
		switch name {
		case "consumer.priority":
			k.Priority, err = strconv.Atoi(value)
		case "consumer.exclusive":
			k.Exclusive, err = strconv.ParseBool(value)
		case "consumer.noLocal":
			k.NoLocal, err = strconv.ParseBool(value)
		case "consumer.browser":
			k.Browse, err = strconv.ParseBool(value)
		case "consumer.selector":
			k.Selector = match.Unescape(strings.ReplaceAll(value, "+", " "))
		case "consumer.maximumPendingMessageLimit":
			k.PendingLimit, err = parseCount(value)
		case "consumer.prefetchSize":
			k.Prefetch, err = parseCount(value)
			k.Prefetch = max(k.Prefetch, 1) // only ActiveMQ's client can be told to pull each message
		case "consumer.retroactive", "consumer.dispatchAsync":
			// Every subscription gets the retained messages, and delivery is always asynchronous.
			_, err = strconv.ParseBool(value)
		default:
			if strings.HasPrefix(name, "consumer.") {
				return k, fmt.Errorf("the option %.100q is %w", name, ErrUnsupported)
			}
		}
		if err != nil {
			return k, fmt.Errorf("%w: the option %.100q has an invalid value", ErrInvalid, option)
		}
	}
	return k, nil
}

func parseCount(text string) (int, error) {
	n, err := strconv.ParseUint(text, 10, 31)
	return int(n), err
}

// SubscribeJMS is like [Conn.Subscribe], with the rules of JMS. An error about the selector wraps selector.ErrSyntax.
func (c *Conn) SubscribeJMS(from Source, k JMSConsumer) (*Subscription, error) {
	sel, err := c.parseJMSSelector(k.Selector)
	if err != nil {
		return nil, err
	}
	o := SubscribeOptions{
		Selector:        sel,
		Durable:         k.Durable,
		NoLocal:         k.NoLocal,
		Browse:          k.Browse,
		Exclusive:       k.Exclusive,
		Priority:        k.Priority,
		Unacknowledged:  k.Unacknowledged,
		ConfigureBuffer: k.limitPending,
		Description: event.Consumer{
			ID:           k.ID,
			Selector:     k.Selector,
			Prefetch:     k.Prefetch,
			PendingLimit: k.PendingLimit,
		},
	}
	s, err := c.Subscribe(from, o)
	if err != nil {
		return nil, err
	}
	// No message overtakes one that keeps failing, because an application can give up on it. A bridge cannot.
	s.Options.InOrder = !c.client.RemoteLink
	return s, nil
}

// parseJMSSelector returns nil for an empty selector.
func (c *Conn) parseJMSSelector(text string) (*selector.Selector, error) {
	text = strings.TrimSpace(text)
	if text == "" {
		return nil, nil
	}
	sel, err := c.conn.ParseSelector(selector.ParseStrict, text)
	if err == nil {
		return sel, nil
	}
	if upper := strings.ToUpper(text); strings.Contains(upper, "XPATH") || strings.Contains(upper, "XQUERY") {
		return nil, fmt.Errorf("%w: LeaseMQ does not support XPath selectors", selector.ErrSyntax)
	}
	return nil, err
}

// limitPending applies PendingLimit. As in ActiveMQ, the limit excludes prefetched messages; see push.Consumer.SetPrefetch.
func (k *JMSConsumer) limitPending(cfg *settings.QueueConfig) error {
	if n := int64(k.PendingLimit); n > 0 {
		cfg.Overflow = settings.OverflowDropOldest
		cfg.Defaults = new(*cfg)  // a policy does not raise a limit that differs from the default
		if n <= cfg.MaxMessages { // a larger buffer keeps a policy's overflow setting
			cfg.SetExplicit("overflow")
		}
		cfg.MaxMessages = n
	}
	return nil
}

// MarkNewGroups makes FirstOfGroup mean JMSXGroupFirstForConsumer. As in ActiveMQ, only a queue's consumers are told that a
// group is new to them, and a group is new again after a message has ended it.
func (s *Subscription) MarkNewGroups(batch []core.Delivery) {
	for i := range batch {
		d := &batch[i]
		later := batch[i+1:]
		if s.Filter != "" || s.Options.Browse {
			d.FirstOfGroup = false
		} else if len(d.Group) > 0 && endsGroup(d) {
			sameGroup := func(l core.Delivery) bool { return bytes.Equal(l.Group, d.Group) }
			if next := slices.IndexFunc(later, sameGroup); next >= 0 {
				later[next].FirstOfGroup = true
			}
		}
	}
}

// maxReplays is how often ActiveMQ's client retries a message by default before it gives up.
const maxReplays = 6

// Replayable reports whether a JMS client can roll d back without a failure or a delay. ActiveMQ's client replays such
// messages itself, while Qpid JMS returns them to the broker. That client never gives up by default, so there is a limit.
func Replayable(d *core.Delivery) bool {
	return d.State.Failures == 0 && d.State.Redeliveries() < maxReplays
}

// GiveUp returns the settlement, without its receipt, for a message that a client has given up on. The queue's redelivery
// settings apply. If it has none, the message moves to [DeadLetterQueue].
// The setting poison_messages can turn the retries off.
func (s *Subscription) GiveUp(cause string) core.Settlement {
	action := core.SettlePoison
	if s.retriesPoison() {
		action = core.SettleReject
	}
	return core.Settlement{Action: action, Fallback: DeadLetterQueue, Cause: cause}
}

func (s *Subscription) retriesPoison() bool {
	return s.conn.server.options.Host.Protocols.PoisonMessages != "dead-letter"
}

// RedeliveryDelayProperty marks the broker's retries for JMS clients, as with ActiveMQ's redeliveryPlugin.
const RedeliveryDelayProperty = "redeliveryDelay"

// Retries recognizes the deliveries that a queue's redelivery settings govern. A JMS client's own limit on redeliveries must
// not hide those from the application. The zero value recognizes none.
type Retries struct {
	enabled bool
	policy  settings.Redelivery
}

// Refresh looks up the current settings of the subscription's queue, if the batch has a redelivery.
func (r *Retries) Refresh(s *Subscription, batch []core.Delivery) {
	for i := range batch {
		if batch[i].Redelivered && !s.Options.Browse {
			if config, err := s.QueueConfig(); err == nil {
				r.enabled = config.Retries() && s.retriesPoison()
				r.policy = config.Redelivery
			}
			return
		}
	}
}

// Delay reports whether d is a retry, and returns its [RedeliveryDelayProperty]: the backoff for the latest failure, in
// milliseconds. The caller may hold the connection's lock.
func (r *Retries) Delay(d *core.Delivery) (ms int64, retry bool) {
	retry = r.enabled && d.Redelivered
	if retry && d.State.Failures > 0 {
		ms = r.policy.Backoff(int(d.State.Failures), 0).Milliseconds()
	}
	return ms, retry
}
