// Package inspect holds the types with which an operator finds messages and learns why they are not delivered. Its
// types are plain data, so they can be stored and sent to another shard.
package inspect

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf16"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
)

// Limits of a Filter.
const (
	MaxIDs       = 1000      // also of Refs
	maxIDBytes   = 128 << 10 // of all IDs together, which a move task stores with each step
	maxTextBytes = 2 << 10   // of Text, LooseText, Group, Source and Cause
)

// NoCause is the value of Filter.Cause that selects the messages that were never dead-lettered.
const NoCause = "none"

// Filter selects the messages that meet all its conditions. A field with the zero value sets no condition. Text is
// compared exactly, including case.
type Filter struct {
	IDs      []string // any of these IDs; each is a UUID or a JMSMessageID
	Text     string   // the body contains this text
	Selector string   // see package selector
	States   []State  // any of these states; if empty, any state except Expired
	Group    string
	// MinAge and MaxAge limit the time since the message's enqueue time.
	MinAge, MaxAge time.Duration
	Source         string // the message was dead-lettered from this queue
	// Cause selects dead letters. It is NoCause, or has one of three forms:
	//   - a reason, such as "rejected"
	//   - a reason, a colon and the consumer's whole explanation, such as "rejected: out of stock"
	//   - any other text, which the consumer's explanation must contain
	Cause string
	// From and Until limit the enqueue time, in Unix milliseconds. Until is exclusive. For an entry of a history, that is the
	// time at which its message was finished.
	From, Until int64             `json:",omitzero"`
	Outcomes    []message.Outcome `json:",omitzero"` // any of these; only the entries of a history have one
	// Refs selects any of these stored messages; see FormatRef. Several messages can share an ID, but not a ref.
	Refs []string `json:",omitzero"`
	// LooseText is like Text, but also matches what the body's JSON escapes decode to, even in nested documents. It ignores
	// letter case, white space around the text and next to punctuation, and the kind and amount of other white space.
	LooseText string `json:",omitzero"`
	// AsOf, in Unix milliseconds, leaves out the messages that were enqueued or first dead-lettered later. Ages are
	// measured at that time.
	AsOf int64 `json:",omitzero"`
}

// NeedsFormat8 reports whether the filter has a condition that a broker with store format 7 would ignore.
func (f *Filter) NeedsFormat8() bool {
	return f.From != 0 || f.Until != 0 || len(f.Refs) > 0 || f.LooseText != "" || f.AsOf != 0
}

// IsZero reports whether the filter has no condition.
func (f *Filter) IsZero() bool {
	return len(f.IDs)+len(f.States)+len(f.Outcomes) == 0 && f.MinAge == 0 && f.MaxAge == 0 && !f.NeedsFormat8() &&
		f.Text == "" && strings.TrimSpace(f.Selector) == "" && f.Group == "" && f.Source == "" && f.Cause == ""
}

// redactedID is the only condition of a redacted Filter. Every release can read it, and it selects no ordinary message.
const redactedID = "ID:redacted"

// Redact replaces the conditions, which can quote a message, with one that only shows that there was a filter. It reports
// whether f has changed.
func (f *Filter) Redact() bool {
	redacted := Filter{IDs: []string{redactedID}}
	if f.IsZero() || reflect.DeepEqual(*f, redacted) {
		return false
	}
	*f = redacted
	return true
}

// Matcher is a compiled Filter. A message matches if it passes Key, Headers, Body and Delivery. The tests are
// separate because the body and the delivery state cost more to get. A Matcher is safe for concurrent use.
type Matcher struct {
	filter Filter
	now    int64
	keys   map[message.Key]bool
	ids    map[message.ID]bool
	jmsIDs map[string]bool
	texts  [][]byte // Filter.Text in each encoding that a body may use
	loose  *looseText
	// A selector that tests the delivery count is in lateSelector, and any other is in selector.
	selector, lateSelector *selector.Selector
	reason                 message.DeadLetterReason // that Filter.Cause names, if any
	explanation            []byte
	wholeExplanation       bool
}

// Compile validates the filter. Ages are measured at now, in Unix milliseconds. Errors wrap core.ErrInvalidArgument.
func (f *Filter) Compile(now int64) (*Matcher, error) {
	m := &Matcher{filter: *f, now: now, ids: map[message.ID]bool{}, jmsIDs: map[string]bool{}}
	invalid := func(format string, args ...any) (*Matcher, error) {
		return nil, fmt.Errorf("%w: %s", change.ErrInvalidArgument, fmt.Sprintf(format, args...))
	}
	switch {
	case len(f.IDs) > MaxIDs || len(strings.Join(f.IDs, "")) > maxIDBytes:
		return invalid("got %d message IDs, want at most %d, with at most %d bytes in all",
			len(f.IDs), MaxIDs, maxIDBytes)
	case len(f.Refs) > MaxIDs:
		return invalid("got %d message refs, want at most %d", len(f.Refs), MaxIDs)
	case f.LooseText != "" && strings.TrimSpace(f.LooseText) == "":
		return invalid("a loose text must not consist of white space")
	case max(len(f.Text), len(f.LooseText), len(f.Group), len(f.Source), len(f.Cause)) > maxTextBytes:
		return invalid("a filter's text, group, source and cause are each limited to %d bytes", maxTextBytes)
	case f.MinAge < 0 || f.MaxAge < 0:
		return invalid("an age must not be negative, got %v", min(f.MinAge, f.MaxAge))
	case f.MaxAge > 0 && f.MinAge > f.MaxAge:
		return invalid("no message can be both older than %v and newer than %v", f.MinAge, f.MaxAge)
	case f.From < 0 || f.Until < 0 || f.AsOf < 0:
		return invalid("a time must be after 1970")
	case f.Until != 0 && f.From >= f.Until:
		return invalid("from must be earlier than until")
	}
	for _, o := range f.Outcomes {
		if !slices.Contains(message.Outcomes(), o) {
			return invalid("unknown outcome %.100q: use one of %v", o, message.Outcomes())
		}
	}
	for _, text := range f.IDs {
		if id, ok := ParseID(text); ok {
			m.ids[id] = true
		} else if strings.HasPrefix(text, "ID:") {
			m.addJMSID(text)
		} else {
			return invalid("invalid message ID %.100q: use a whole UUID, or a JMSMessageID that starts with ID:", text)
		}
	}
	m.keys = make(map[message.Key]bool, len(f.Refs))
	for _, ref := range f.Refs {
		key, ok := parseRef(ref)
		if !ok {
			return invalid("invalid message ref %.100q: use the ref that a search has returned", ref)
		}
		m.keys[key] = true
	}
	for _, s := range f.States {
		if !slices.Contains(States(), s) {
			return invalid("unknown state %.100q: use one of %v", s, States())
		}
	}

	var err error
	if m.selector, err = selector.Parse(f.Selector); err != nil {
		return invalid("%v", err)
	}
	if strings.Contains(f.Selector, "JMSXDeliveryCount") || strings.Contains(f.Selector, "JMSRedelivered") {
		m.lateSelector = m.selector
		m.selector = nil
	}
	if f.Text != "" {
		m.texts = encodings(f.Text)
	}
	if f.LooseText != "" {
		m.loose = compileLoose(f.LooseText)
	}

	// A cause is "reason", "reason: whole explanation", or just text from an explanation.
	m.explanation = []byte(f.Cause)
	name, explanation, whole := strings.Cut(f.Cause, ":")
	if i := slices.Index(ReasonNames(), name); i > 0 {
		m.reason = message.DeadLetterReason(i)
		m.wholeExplanation = whole
		m.explanation = []byte(strings.TrimSpace(explanation))
	}
	return m, nil
}

// addJMSID adds a JMSMessageID, which either a sender has assigned or the broker has derived from a message's ID.
func (m *Matcher) addJMSID(text string) {
	m.jmsIDs[text] = true
	uuid, _, _ := strings.Cut(strings.TrimPrefix(text, "ID:"), ":")
	if id, ok := ParseID(uuid); ok && string(id.AppendJMS(nil)) == text {
		m.ids[id] = true
	}
}

// ParseID parses the text form of a message ID.
func ParseID(text string) (id message.ID, ok bool) {
	b, err := hex.DecodeString(strings.ReplaceAll(text, "-", ""))
	copy(id[:], b)
	return id, err == nil && len(b) == len(id)
}

// FormatRef returns the text that names one stored message in Filter.Refs.
func FormatRef(key message.Key) string { return fmt.Sprintf("%d-%d", key.Shard, key.Seq) }

func parseRef(ref string) (key message.Key, ok bool) {
	before, after, _ := strings.Cut(ref, "-")
	// A number that does not parse is not formatted the same way again.
	shard, _ := strconv.ParseUint(before, 10, 16)
	seq, _ := strconv.ParseUint(after, 10, 64)
	key = message.Key{Shard: uint16(shard), Seq: change.Seq(seq)}
	return key, FormatRef(key) == ref
}

// encodings returns text in each encoding that a body may use.
func encodings(text string) [][]byte {
	return slices.CompactFunc([][]byte{[]byte(text), modifiedUTF8(text)}, bytes.Equal)
}

// modifiedUTF8 encodes text as Java does in the body of a JMS map, stream or object message. It differs from UTF-8 for
// characters above U+FFFF, which become two surrogates.
func modifiedUTF8(text string) (b []byte) {
	for _, u := range utf16.Encode([]rune(text)) {
		if utf16.IsSurrogate(rune(u)) {
			b = append(b, 0xe0|byte(u>>12), 0x80|byte(u>>6)&0x3f, 0x80|byte(u)&0x3f)
		} else {
			b = append(b, string(rune(u))...)
		}
	}
	return b
}

// Cost returns the most work that the selector does for a typical message; see [selector.Selector.Cost].
func (m *Matcher) Cost() int { return m.selector.Cost() + m.lateSelector.Cost() }

// Period returns the enqueue times [from, until) that the filter's times and ages allow. A bound of 0 is open.
func (m *Matcher) Period() (from, until int64) {
	f := &m.filter
	from = f.From
	if f.MaxAge > 0 {
		from = max(from, m.agesAt()-f.MaxAge.Milliseconds())
	}
	until = f.Until
	if youngest := m.agesAt() - f.MinAge.Milliseconds(); f.MinAge > 0 && (until == 0 || youngest < until) {
		until = youngest + 1
	}
	return from, until
}

// agesAt returns the time at which ages are measured.
func (m *Matcher) agesAt() int64 { return cmp.Or(m.filter.AsOf, m.now) }

// ArrivedAfter reports whether a message was enqueued or first dead-lettered after the time t. Times are in Unix
// milliseconds.
func ArrivedAfter(s *message.Stored, t, now int64) bool {
	if s.EnqueuedAt > t {
		return true
	}
	// An imported dead letter has a time from another broker's clock, which may be ahead.
	return s.DeadLetter.FirstAt > t && s.DeadLetter.FirstAt <= now
}

// Key tests the condition on where a message is stored.
func (m *Matcher) Key(key message.Key) bool { return len(m.keys) == 0 || m.keys[key] }

// Headers tests the conditions that need neither the body nor the delivery state. It fails rather than skip a message
// for which the selector needs too much work.
func (m *Matcher) Headers(s *message.Stored) (bool, error) {
	f := &m.filter
	age := m.agesAt() - s.EnqueuedAt
	switch {
	case len(f.IDs) > 0 && !m.hasID(s),
		f.Group != "" && f.Group != string(s.Group),
		f.MinAge > 0 && age < f.MinAge.Milliseconds(),
		f.MaxAge > 0 && age > f.MaxAge.Milliseconds(),
		s.EnqueuedAt < f.From,
		f.Until != 0 && s.EnqueuedAt >= f.Until,
		f.AsOf != 0 && ArrivedAfter(s, f.AsOf, m.now),
		len(f.Outcomes) > 0 && !slices.Contains(f.Outcomes, s.Outcome()),
		f.Source != "" && f.Source != s.DeadLetter.Source,
		f.Cause != "" && !m.hasCause(s):
		return false, nil
	}
	return selected(s, m.selector, 0)
}

// LacksID reports whether a record fails the condition on IDs. It is a shortcut that costs less than Headers, and returns
// false for a record whose ID cannot be read.
func (m *Matcher) LacksID(rec []byte) bool {
	if len(m.filter.IDs) == 0 || message.CheckRecord(rec) != nil {
		return false
	}
	if len(m.jmsIDs) == 0 {
		return !m.ids[message.RecordID(rec)]
	}
	var s message.Stored
	return message.Decode(rec, &s) == nil && !m.hasID(&s)
}

func (m *Matcher) hasID(s *message.Stored) bool {
	if m.ids[s.ID] || len(m.jmsIDs) == 0 {
		return m.ids[s.ID]
	}
	e, _ := s.Envelope()
	return m.jmsIDs[string(e.MessageID)]
}

func (m *Matcher) hasCause(s *message.Stored) bool {
	switch {
	case m.filter.Cause == NoCause:
		return s.DeadLetter.Reason == message.DeadLetterNone
	case s.DeadLetter.Reason == message.DeadLetterNone, // a redriven message keeps its explanation
		m.reason != message.DeadLetterNone && m.reason != s.DeadLetter.Reason:
		return false
	case m.wholeExplanation:
		return bytes.Equal(s.FailureCause(), m.explanation)
	}
	return bytes.Contains(s.FailureCause(), m.explanation)
}

func selected(s *message.Stored, sel *selector.Selector, receives uint32) (bool, error) {
	ok, err := s.Selected(sel, receives)
	if err != nil {
		err = fmt.Errorf("%w: the selector needs too much work for message %v; use fewer LIKE conditions",
			change.ErrInvalidArgument, s.ID)
	}
	return ok, err
}

// NeedsBody reports whether Body can return false.
func (m *Matcher) NeedsBody() bool { return len(m.texts) > 0 || m.loose != nil }

// Body tests the conditions on the body.
func (m *Matcher) Body(body []byte) bool {
	inBody := func(text []byte) bool { return bytes.Contains(body, text) }
	if len(m.texts) > 0 && !slices.ContainsFunc(m.texts, inBody) {
		return false
	}
	return m.loose == nil || m.loose.matches(body)
}

// State reports whether the filter admits a message in the given state. Ready also admits Paused, so that an operator
// can pause a queue and then move its ready messages.
func (m *Matcher) State(state State) bool {
	states := m.filter.States
	if len(states) == 0 {
		return state != Expired
	}
	countsAsReady := state == Paused && slices.Contains(states, Ready)
	return countsAsReady || slices.Contains(states, state)
}

// Delivery tests the conditions on the state of a message, which has been received the given number of times.
func (m *Matcher) Delivery(s *message.Stored, state State, receives uint32) (bool, error) {
	if !m.State(state) {
		return false, nil
	}
	if state == InFlight && receives > 0 {
		receives-- // test the count that the message's consumer sees
	}
	return selected(s, m.lateSelector, receives)
}
