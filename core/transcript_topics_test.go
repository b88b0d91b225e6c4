package core_test

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
)

// bind implements the command "bind FILTER QUEUE". It accepts options such as qos=N and no-local=VALUE.
func bind(c *call) string {
	b := core.Binding{Filter: c.arg(0), Queue: c.arg(1), Origin: core.OriginAdmin}
	b.Options.QoS = uint8(c.number("qos", 0))
	b.Options.NoLocal, _ = c.take("no-local")
	b.Options.Accept = core.Accept(c.number("accept", 0))
	b.Options.Selector, _ = c.take("selector")
	if data, ok := c.take("data"); ok {
		b.Options.Data = []byte(data)
	}
	return errorText(c.s.n.client.Bind(c.ctx, b))
}

func unbind(c *call) string { return errorText(c.s.n.client.Unbind(c.ctx, c.arg(0), c.arg(1))) }

// bindings implements the command "bindings [QUEUE]", which prints one binding per line. The option max=N sets the page
// size.
func bindings(c *call) string {
	queue, after := "", ""
	if len(c.args) > 0 {
		queue = c.arg(0)
	}
	limit := c.number("max", 100)
	var out []string
	for {
		page, err := c.s.n.client.Bindings(c.ctx, queue, after, limit)
		if err != nil {
			return errorText(err)
		}
		for i := range page {
			b := &page[i]
			line := b.Filter + " " + b.Queue
			if b.Options.QoS > 0 {
				line += fmt.Sprintf(" qos=%d", b.Options.QoS)
			}
			if b.Options.Accept > 0 {
				line += fmt.Sprintf(" accept=%d", b.Options.Accept)
			}
			if b.Options.Selector != "" {
				line += " selector=" + b.Options.Selector
			}
			if b.Options.NoLocal != "" {
				line += " no-local=" + b.Options.NoLocal
			}
			if len(b.Options.Data) > 0 {
				line += fmt.Sprintf(" data=%s", b.Options.Data)
			}
			out = append(out, line)
			after = b.Filter
			if queue == "" {
				after = b.After()
			}
		}
		if len(page) < limit {
			return strings.Join(out, "\n")
		}
	}
}

func matched(r core.TopicResult) string {
	if r.Full > 0 {
		return fmt.Sprintf("%d, %d full", r.Matched, r.Full)
	}
	if r.TooLarge > 0 {
		return fmt.Sprintf("%d, %d too large", r.Matched, r.TooLarge)
	}
	return fmt.Sprint(r.Matched)
}

// publish parses the arguments of "pub topic body...".
func (c *call) publish() core.TopicPublish {
	p := core.TopicPublish{Topic: c.arg(0)}
	p.From, _ = c.take("from")
	p.Retain = c.flag("retain")
	p.Unreliable = c.flag("unreliable")
	p.SkipFull = c.flag("skip-full")
	bodies := slices.Clone(c.args[1:])
	for i, b := range bodies {
		if b == "(nothing)" {
			bodies[i] = ""
		}
	}
	p.Messages = c.messages(bodies)
	return p
}

func publishTopic(c *call) string {
	out, err := c.s.n.client.PublishTopic(c.ctx, c.publish(), nil)
	return matches(out, err)
}

func matches(out []core.TopicResult, err error) string {
	if err != nil {
		return errorText(err)
	}
	words := make([]string, len(out))
	for i, r := range out {
		words[i] = matched(r)
	}
	return strings.Join(words, " ")
}

// retained implements the command "retained FILTER", which lists the matching retained messages. The option max=N
// limits their number.
func retained(c *call) string {
	var out []string
	limit := c.number("max", 1000)
	err := c.s.n.client.Retained().Visit(c.ctx, c.arg(0), "", func(topic string, m *core.Stored) bool {
		if topic != string(m.Topic) {
			out = append(out, "wrong topic: "+string(m.Topic))
		}
		out = append(out, fmt.Sprintf("%s %s", topic, m.Body))
		return len(out) < limit
	})
	if err != nil {
		out = append(out, errorText(err))
	}
	if len(out) == 0 {
		return "nothing"
	}
	return strings.Join(out, "\n")
}

// publishTopicAsync publishes in the background and prints the result on completion.
func publishTopicAsync(c *call) string {
	j := &job{name: "pub-async " + c.arg(0), result: make(chan string, 1), cancel: func() {}}
	c.s.jobs = append(c.s.jobs, j)
	err := c.s.n.client.PublishTopicAsync(c.publish(), func(out []core.TopicResult, err error) { j.result <- matches(out, err) })
	if err != nil {
		j.result <- errorText(err)
	}
	return ""
}

// closed records that a memory queue was closed. It is safe for concurrent use.
func (s *script) closed(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closedQueues = append(s.closedQueues, name)
}

// declareMemory implements the command "declare-memory QUEUE SESSION", which creates a memory queue. It accepts the
// same settings as the "declare" command. If an overflow later closes the queue, the transcript reports the closure
// with the queue's name.
func declareMemory(c *call) string {
	cfg := settings.QueueConfig{Kind: settings.KindMemory, VisibilityTimeout: 30 * time.Second}
	c.configure(&cfg)
	_, err := c.s.n.client.DeclareMemory(c.arg(0), cfg, c.s.owner(c.arg(1)), func() { c.s.closed(c.arg(0)) })
	return errorText(err)
}

// discarded prints the nonzero counts of discarded messages.
func discarded(c *call) string {
	var counts []string
	for r := range discard.NumReasons {
		if n := c.s.n.engine.Discarded(r); n > 0 {
			counts = append(counts, fmt.Sprintf("%v=%d", r, n))
		}
	}
	return strings.Join(counts, " ")
}

// refused prints how many messages the destination queues have rejected, by reason.
func refused(c *call) string {
	n := c.s.n.engine.Refused()
	return fmt.Sprintf("full=%d too-large=%d no-queue=%d", n.Full, n.TooLarge, n.NoQueue)
}

// oneRecord implements the command "record NAME", which prints the stored record with that name.
func oneRecord(c *call) string {
	v, err := c.s.n.client.Record(c.ctx, c.arg(0))
	switch {
	case err != nil:
		return errorText(err)
	case v == nil:
		return "nothing"
	}
	return string(v)
}

// records implements the command "records PREFIX", which lists the records whose names have that prefix. The option
// after=NAME starts after that record, and max=N limits the count.
func records(c *call) string {
	after, _ := c.take("after")
	limit := c.number("max", 100)
	var out []string
	err := c.s.n.client.Records(c.ctx, c.arg(0), after, func(name string, value []byte) bool {
		out = append(out, fmt.Sprintf("%s=%s", name, value))
		return len(out) < limit
	})
	if err != nil {
		out = append(out, errorText(err))
	}
	if len(out) == 0 {
		return "nothing"
	}
	return strings.Join(out, "\n")
}
