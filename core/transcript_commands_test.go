package core_test

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

// commands returns the commands that a transcript can run. A command that succeeds without a result prints nothing.
func commands() map[string]func(*call) string {
	return map[string]func(*call) string{
		"declare": declare, "declare-memory": declareMemory, "configure": configure, "drop": drop, "purge": purge, "queues": queues, "queue": describe, "sources": sources,
		"send": send, "send-async": sendAsync, "flood": flood, "consume": consume, "receive": receive, "peek": peek, "stats": stats, "stored": stored,
		"delete":  settler(core.SettleDelete),
		"extend":  settler(core.SettleExtend),
		"release": settler(core.SettleRelease),
		"reject":  settler(core.SettleReject),
		"dead":    settler(core.SettleDeadLetter),
		"settle":  settleMany,
		"advance": advance, "clock": clock, "wall": wall,
		"restart": restart, "crash": crash,
		"move": startMove, "moves": moves, "cancel-move": cancelMove, "bury": bury,
		"session": session, "end": endSession,
		"bind": bind, "unbind": unbind, "bindings": bindings, "pub": publishTopic, "pub-async": publishTopicAsync, "retained": retained,
		"tx": tx, "commit": commitTx, "rollback": rollback, "record": oneRecord, "records": records, "refused": refused,
		"discarded": discarded,
		"bg":        background, "cancel": cancel, "waiting": waiting, "drain": drain, "close": closeEngine,
		"hold": hold, "go": resume, "fail-commits": failCommits, "refuse-producers": refuseProducers,
		"changes": changes, "skip-changes": func(c *call) string { c.s.print.take(); return "" },
	}
}

func declare(c *call) string {
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	if len(c.args) > 1 {
		kinds := map[string]settings.QueueKind{"fifo": settings.KindFIFO, "priority": settings.KindPriority}
		cfg = settings.DefaultQueueConfig(kinds[c.arg(1)])
	}
	c.configure(&cfg)
	_, created, err := c.s.n.client.Declare(c.ctx, c.arg(0), cfg)
	if err == nil && !created {
		return "exists"
	}
	return errorText(err)
}

// configure copies the queue settings in the command's arguments, such as visibility=30s, to cfg.
func (c *call) configure(cfg *settings.QueueConfig) {
	cfg.VisibilityTimeout = core.Exactly(c.duration("visibility", cfg.VisibilityTimeout))
	cfg.Delay = c.duration("delay", cfg.Delay)
	cfg.Retention = c.duration("retention", cfg.Retention)
	cfg.ReceiveWait = c.duration("wait", cfg.ReceiveWait)
	cfg.MaxMessages = int64(c.number("max-messages", int(cfg.MaxMessages)))
	cfg.MaxBytes = int64(c.number("max-bytes", int(cfg.MaxBytes)))
	r := &cfg.Redelivery
	r.MaxReceives = c.number("max-receives", r.MaxReceives)
	r.AfterTimeout = c.flag("after-timeout") || r.AfterTimeout
	r.InitialDelay = c.duration("initial-delay", r.InitialDelay)
	r.MaxDelay = c.duration("max-delay", r.MaxDelay)
	if v, ok := c.take("multiplier"); ok {
		r.Multiplier, _ = strconv.ParseFloat(v, 64)
	}
	if v, ok := c.take("dlq"); ok {
		r.DeadLetterQueue, r.ClientTarget = v, v
	}
	if v, ok := c.take("auto-dlq"); ok {
		r.DeadLetterQueue = v
	}
	if v, _ := c.take("retention-from"); v == "arrival" {
		cfg.RetentionFrom = settings.RetentionFromArrival
	}
	if v, ok := c.take("overflow"); ok {
		cfg.Overflow = map[string]settings.Overflow{"drop-oldest": settings.OverflowDropOldest, "close": settings.OverflowClose}[v]
	}
	if v, ok := c.take("delivery_records"); ok && v == "sync" {
		cfg.DeliveryRecords = settings.DeliveryRecordsSync
	}
	if v, ok := c.take("dedup"); ok {
		cfg.ContentDedup = v == "content"
	}
	if v, ok := c.take("scope"); ok {
		cfg.DedupScope = map[string]settings.DedupScope{"queue": settings.DedupQueue, "group": settings.DedupGroup}[v]
	}
	if v, ok := c.take("expired"); ok {
		cfg.ExpiredToDLQ = v == "dlq"
	}
	cfg.MaxMessageBytes = int64(c.number("max-message", int(cfg.MaxMessageBytes)))
	if v, ok := c.take("copy-to"); ok {
		cfg.Forwarding.CopyTo = strings.FieldsFunc(v, func(r rune) bool { return r == ',' })
	}
	if v, ok := c.take("forward-to"); ok {
		cfg.Forwarding.ForwardTo = v
	}
	if v, ok := c.take("topic"); ok {
		cfg.Forwarding.PublishTopic = v
	}
}

func configure(c *call) string {
	set, args := maps.Clone(c.set), slices.Clone(c.args)
	_, err := c.s.n.client.Configure(c.ctx, c.arg(0), func(cfg *settings.QueueConfig) error {
		c.set, c.args = maps.Clone(set), slices.Clone(args) // each call consumes them
		c.configure(cfg)
		return nil
	})
	return errorText(err)
}

func drop(c *call) string  { return errorText(c.s.n.client.Delete(c.ctx, c.arg(0))) }
func purge(c *call) string { return errorText(c.s.n.client.Purge(c.ctx, c.arg(0))) }

func queues(c *call) string {
	prefix, _ := c.take("prefix")
	after, _ := c.take("after")
	names, err := c.s.n.client.Queues(c.ctx, prefix, after, c.number("max", 100))
	return strings.Join(names, " ") + errorText(err)
}

func sources(c *call) string {
	after, _ := c.take("after")
	names, err := c.s.n.client.Sources(c.ctx, c.arg(0), after, c.number("max", 100))
	return strings.Join(names, " ") + errorText(err)
}

func describe(c *call) string {
	q, err := c.s.n.client.Queue(c.ctx, c.arg(0))
	if err != nil {
		return errorText(err)
	}
	return fmt.Sprintf("created=%v modified=%v visibility=%v", c.s.since(q.CreatedAt), c.s.since(q.ModifiedAt), q.Config.VisibilityTimeout)
}

// override returns a duration argument that replaces a default of the queue, or 0 if the argument is absent.
func (c *call) override(name string) time.Duration {
	if d := c.duration(name, -1); d >= 0 {
		return core.Exactly(d)
	}
	return 0
}

// messages builds one message per "body" or "body@group" argument.
func (c *call) messages(bodies []string) []core.Message {
	m := core.Message{
		Delay: c.override("delay"), TTL: c.duration("ttl", 0), Priority: message.PriorityOf(uint8(c.number("priority", 4))),
	}
	m.Group, _ = c.take("group")
	m.DedupID, _ = c.take("dedup")
	pad := c.number("pad", 0)
	if pad > 0 {
		m.Attributes = []core.Attribute{{Name: "pad", Type: "Binary", Value: make([]byte, pad)}}
	}
	if v, ok := c.take("color"); ok {
		m.Attributes = append(m.Attributes, core.Attribute{Name: "color", Value: []byte(v)})
	}
	var out []core.Message
	for _, b := range bodies {
		one := m
		if body, group, ok := strings.Cut(b, "@"); ok {
			b, one.Group = body, group
		}
		one.Body = []byte(b)
		out = append(out, one)
	}
	return out
}

func send(c *call) string {
	pub, err := c.s.n.client.Publish(c.ctx, c.arg(0), c.messages(c.args[1:]), nil)
	if err != nil {
		return errorText(err)
	}
	return c.s.published(c.args[1:], pub)
}

// flood sends numbered messages in batches of 100. For example, "flood q 5000" sends 5000 messages to queue q.
func flood(c *call) string {
	n, err := strconv.Atoi(c.arg(1))
	if err != nil {
		c.misuse("%v", err)
	}
	like := c.messages([]string{""})[0]
	var batch []core.Message
	for range n {
		c.s.flooded++
		m := like
		m.Body = []byte(strconv.Itoa(c.s.flooded))
		if batch = append(batch, m); len(batch) == 100 {
			if _, err := c.s.n.client.Publish(c.ctx, c.arg(0), batch, nil); err != nil {
				return errorText(err)
			}
			batch = batch[:0]
		}
	}
	_, err = c.s.n.client.Publish(c.ctx, c.arg(0), batch, nil)
	return errorText(err)
}

// consume implements a command such as "consume q 5000", which receives and deletes up to 5000 messages from queue "q".
// It prints the numbers of those messages as ranges.
func consume(c *call) string {
	limit, err := strconv.Atoi(c.arg(1))
	if err != nil {
		c.misuse("%v", err)
	}
	var out []string
	from, last, seen := 0, 0, 0
	flush := func() {
		if last != 0 {
			out = append(out, fmt.Sprintf("%d-%d", from, last))
		}
	}
	for seen < limit {
		got, err := c.s.n.client.Receive(c.ctx, c.arg(0), core.ReceiveOptions{Max: min(100, limit-seen), Visibility: time.Hour}, nil)
		if err != nil {
			return errorText(err)
		}
		if len(got) == 0 {
			break
		}
		var batch []core.Settlement
		for i := range got {
			n, _ := strconv.Atoi(string(got[i].Body))
			if last == 0 || n != last+1 {
				flush()
				from = n
			}
			last = n
			batch = append(batch, core.Settlement{Receipt: got[i].Receipt})
		}
		seen += len(got)
		if res := c.settle(batch, make([]string, len(batch))); res != "" {
			return res
		}
	}
	flush()
	if len(out) > 8 {
		return fmt.Sprintf("%d messages in %d runs", seen, len(out))
	}
	return strings.Join(out, " ")
}

// published prints which of the sent messages were duplicates.
func (s *script) published(bodies []string, pub []core.Published) string {
	var out []string
	for i, p := range pub {
		body, _, _ := strings.Cut(bodies[i], "@")
		if p.Duplicate {
			out = append(out, fmt.Sprintf("%s is a duplicate of %s", body, s.print.sent(p)))
			continue
		}
		s.print.learn(p, body)
	}
	return strings.Join(out, ", ")
}

func sendAsync(c *call) string {
	bodies := c.args[1:]
	j := &job{name: strings.Join(append([]string{"sent"}, bodies...), " "), result: make(chan string, 1), cancel: func() {}}
	err := c.s.n.client.PublishAsync(c.arg(0), c.messages(bodies), func(pub []core.Published, err error) {
		res := "ok"
		if err != nil {
			res = errorText(err)
		} else if dup := c.s.published(bodies, pub); dup != "" {
			res = dup
		}
		j.result <- res
	})
	if err == nil {
		c.s.jobs = append(c.s.jobs, j)
	}
	return errorText(err)
}

func receive(c *call) string {
	o := core.ReceiveOptions{
		Max: c.number("max", 1), MaxBytes: int64(c.number("max-bytes", 0)),
		Visibility: c.override("visibility"), Wait: c.duration("wait", 0),
	}
	o.AttemptID, _ = c.take("attempt")
	if text, ok := c.take("selector"); ok {
		var err error
		if o.Selector, err = selector.Parse(strings.ReplaceAll(text, "~", " ")); err != nil {
			c.misuse("%v", err)
		}
	}
	if name, ok := c.take("owner"); ok {
		o.Owner = c.s.owner(name)
	}
	if c.flag("gone") {
		o.Alive = func() bool { return false }
	}
	got, err := c.s.n.client.Receive(c.ctx, c.arg(0), o, nil)
	if err != nil {
		return errorText(err)
	}
	return c.s.deliveries(got)
}

func (s *script) owner(name string) *core.Owner {
	o := s.owners[name]
	if o == nil {
		panic(misuse("no session " + name))
	}
	return o
}

func peek(c *call) string {
	q := c.arg(0)
	pos := core.PeekPos{}
	if c.flag("on") {
		pos = c.s.lastPeek[q]
	}
	got, next, err := c.s.n.client.Peek(c.ctx, q, pos, c.number("max", 100))
	if err != nil {
		return errorText(err)
	}
	c.s.lastPeek[q] = next
	return c.s.peeked(got)
}

func stats(c *call) string {
	st, err := c.s.n.client.Stats(c.ctx, c.arg(0))
	if err != nil {
		return errorText(err)
	}
	out := fmt.Sprintf("messages=%d bytes=%d", st.Messages, st.Bytes)
	for _, f := range []struct {
		name string
		n    int64
	}{{"ready", st.Ready}, {"in-flight", st.InFlight}, {"delayed", st.Delayed}, {"waiters", int64(st.Waiters)}} {
		if f.n != 0 {
			out += fmt.Sprintf(" %s=%d", f.name, f.n)
		}
	}
	if st.OldestAt != 0 {
		out += fmt.Sprintf(" oldest=%v", c.s.since(st.OldestAt))
	}
	return out
}

// settler returns a command that settles messages. Its arguments name receipts:
//   - "a" is the newest receipt of message "a".
//   - "a#1" is the first receipt of that message.
//   - "a!" is the newest receipt with one character corrupted.
func settler(action core.SettleAction) func(*call) string {
	return func(c *call) string {
		var batch []core.Settlement
		delay := c.duration("by", 0)
		for _, name := range c.args[1:] {
			batch = append(batch, core.Settlement{Handle: c.s.handle(name), Action: action, Delay: delay})
		}
		return c.settle(batch, c.args[1:])
	}
}

// settleMany applies several settlements in one Settle call. For example, "settle q extend:a:5s delete:a" extends the
// lease of message "a" and then deletes it.
func settleMany(c *call) string {
	var batch []core.Settlement
	for _, word := range c.args[1:] {
		batch = append(batch, c.s.settlement(word))
	}
	return c.settle(batch, c.args[1:])
}

// settlement parses a command argument of the form ACTION:MESSAGE or ACTION:MESSAGE:DELAY, such as "delete:a".
func (s *script) settlement(word string) core.Settlement {
	part := strings.Split(word, ":")
	actions := map[string]core.SettleAction{
		"delete": core.SettleDelete, "extend": core.SettleExtend, "release": core.SettleRelease,
		"reject": core.SettleReject, "dead": core.SettleDeadLetter,
	}
	action, ok := actions[part[0]]
	if !ok || len(part) < 2 {
		panic(misuse("settlement " + word))
	}
	out := core.Settlement{Handle: s.handle(part[1]), Action: action}
	if len(part) > 2 {
		d, err := time.ParseDuration(part[2])
		if err != nil {
			panic(misuse("settlement " + word))
		}
		out.Delay = d
	}
	return out
}

func (c *call) settle(batch []core.Settlement, names []string) string {
	errs, err := c.s.n.client.Settle(c.ctx, c.arg(0), batch, nil)
	if err != nil {
		return errorText(err)
	}
	var out []string
	for i, err := range errs {
		switch {
		case err != nil && len(errs) > 1:
			out = append(out, names[i]+": "+err.Error())
		case err != nil:
			out = append(out, errorText(err))
		}
	}
	return strings.Join(out, ", ")
}

// handle returns the receipt handle of the message that a transcript refers to by the given name. The comment on the
// settler function describes the syntax of such names.
func (s *script) handle(name string) string {
	if name == "garbage" {
		return name
	}
	body, forged := strings.CutSuffix(name, "!")
	body, number, old := strings.Cut(body, "#")
	s.mu.Lock()
	all := s.receipts[body]
	s.mu.Unlock()
	n := len(all)
	if old {
		n, _ = strconv.Atoi(number)
	}
	if n < 1 || n > len(all) {
		panic(misuse(name + " has no receipt"))
	}
	h := all[n-1].handle
	if forged {
		return h[:9] + string(h[9]^1) + h[10:]
	}
	return h
}

func advance(c *call) string {
	d, err := time.ParseDuration(c.arg(0))
	if err != nil {
		c.misuse("%v", err)
	}
	synctest.Wait()
	time.Sleep(d)
	return ""
}

// since converts an engine timestamp to an offset from the start of the scenario.
func (s *script) since(ms int64) time.Duration {
	return time.UnixMilli(ms).Sub(s.start.Truncate(time.Millisecond))
}

func clock(c *call) string { return c.s.since(c.s.n.engine.Now()).String() }

// wall prints the wall-clock time elapsed in the scenario.
func wall(c *call) string { return time.Since(c.s.start).String() }

func restart(c *call) string {
	c.s.n.close()
	c.s.n.gate = c.s.n.gate.again()
	c.s.n.open()
	return ""
}

func crash(c *call) string {
	c.s.n.crash()
	return ""
}

func session(c *call) string {
	c.s.owners[c.arg(0)] = c.s.n.client.NewOwner()
	return ""
}

func endSession(c *call) string {
	abnormal := c.flag("abnormal")
	return errorText(c.s.owner(c.arg(0)).Release(allFailed(abnormal)))
}

// tx adds an operation to a named transaction. For example:
//
//	tx t send q a
//	tx t settle q delete:a
//	tx t put-record name value
func tx(c *call) string {
	s := c.s
	t := s.txs[c.arg(0)]
	if t == nil {
		t = s.n.client.Begin()
		s.txs[c.arg(0)] = t
	}
	if len(c.args) == 1 {
		return ""
	}
	what, q := c.arg(1), c.arg(2)
	if what == "drop-record" {
		return errorText(t.DropRecord(q))
	}
	inner := &call{ctx: c.ctx, s: s, set: make(map[string]string)}
	for _, w := range c.args[3:] {
		if key, value, ok := strings.Cut(w, "="); ok {
			inner.set[key] = value
		} else {
			inner.args = append(inner.args, w)
		}
	}
	for _, w := range inner.args {
		var err error
		if what == "settle" {
			err = t.Settle(q, s.settlement(w))
		} else if what == "send" {
			set := map[string]string{}
			for k, v := range inner.set {
				set[k] = v
			}
			one := &call{ctx: c.ctx, s: s, set: set}
			err = t.Publish(q, one.messages([]string{w})[0])
		} else if what == "pub" || what == "retain" {
			one := &call{ctx: c.ctx, s: s, set: inner.set}
			err = t.PublishTopic(core.TopicPublish{Topic: q, Retain: what == "retain", Messages: one.messages([]string{w})})
		} else if what == "put-record" {
			err = t.PutRecord(q, []byte(w))
		}
		if err != nil {
			return errorText(err)
		}
	}
	return ""
}

func commitTx(c *call) string {
	pub, err := c.s.txs[c.arg(0)].Commit(c.ctx)
	if err != nil {
		return errorText(err)
	}
	out := ""
	for _, p := range pub {
		if p.Duplicate {
			out += " duplicate of " + c.s.print.sent(p)
		}
	}
	for _, r := range c.s.txs[c.arg(0)].Topics() {
		out += " " + matched(r)
	}
	return strings.TrimSpace(out)
}

func rollback(c *call) string {
	c.s.txs[c.arg(0)].Rollback()
	delete(c.s.txs, c.arg(0))
	return ""
}

// background runs a command as a named background job. For example, "bg w receive q wait=20s" runs "receive q wait=20s"
// as job w.
func background(c *call) string {
	c.s.spawn(c.arg(0), strings.Join(c.args[1:], " "))
	return ""
}

func cancel(c *call) string {
	for _, j := range c.s.jobs {
		if j.name == c.arg(0) {
			j.cancel()
			return ""
		}
	}
	return "no such job"
}

// waiting lists the running background jobs.
func waiting(c *call) string {
	var names []string
	for _, j := range c.s.jobs {
		names = append(names, j.name)
	}
	return strings.Join(names, " ")
}

func drain(c *call) string {
	c.s.n.engine.Drain()
	return ""
}

func closeEngine(c *call) string { return errorText(c.s.n.engine.Close()) }

// hold blocks all commits until the "go" command.
func hold(c *call) string {
	c.s.n.gate.hold()
	return ""
}

// resume implements "go", which unblocks all commits. "go 2" lets only two commits through.
func resume(c *call) string {
	if len(c.args) == 0 {
		c.s.n.gate.release()
		return ""
	}
	n, err := strconv.Atoi(c.arg(0))
	if err != nil {
		c.misuse("%v", err)
	}
	c.s.n.gate.allow(n)
	return ""
}

func failCommits(c *call) string {
	c.s.n.gate.fail()
	return ""
}

func refuseProducers(c *call) string {
	if c.flag("no") {
		c.s.n.engine.BlockProducers(nil)
	} else {
		c.s.n.engine.BlockProducers(core.ErrDiskFull)
	}
	return ""
}

func changes(c *call) string { return strings.Join(c.s.print.take(), "\n") }
