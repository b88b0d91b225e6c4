package admin

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/internal/transcode"
)

// maxReceiveWait limits one long poll. Clients repeat the request to wait longer.
const maxReceiveWait = 20 * time.Second

func (a *backend) publish(r *http.Request, req adminapi.PublishRequest) (adminapi.PublishResponse, error) {
	msgs, warning, err := a.requestedMessages(r, &req)
	if err != nil {
		return adminapi.PublishResponse{}, err
	}
	q, err := a.client.Queue(r.Context(), r.PathValue("queue"))
	if err != nil {
		return adminapi.PublishResponse{}, err
	}
	for i := range msgs {
		if err := checkSuitsQueue(&msgs[i], &q.Config); err != nil {
			return adminapi.PublishResponse{}, err
		}
	}
	out, err := a.clientFor(r).Publish(r.Context(), r.PathValue("queue"), msgs, nil)
	if err != nil {
		return adminapi.PublishResponse{}, err
	}
	a.accepted.Add(int64(len(out)))
	res := adminapi.PublishResponse{Messages: make([]adminapi.Published, len(out))}
	for i, p := range out {
		res.Messages[i] = adminapi.Published{ID: p.ID.String(), Sequence: uint64(p.Seq), Duplicate: p.Duplicate}
	}
	res.Warnings = a.forwardingWarnings(r.Context(), &q, msgs)
	if warning != "" {
		res.Warnings = append(res.Warnings, warning)
	}
	return res, nil
}

// checkSuitsQueue rejects a deduplication ID or a delay if the queue would ignore that option. A queue with
// forwarding rules accepts both options, because it may pass the message to a queue that supports them.
func checkSuitsQueue(m *core.Message, c *settings.QueueConfig) error {
	switch {
	case !c.Forwarding.Empty():
	case m.DedupID != "" && c.Kind != settings.KindFIFO:
		return fmt.Errorf("%w: dedup_id requires a FIFO queue", core.ErrInvalidArgument)
	case m.Delay > 0 && !delaysMessages(c):
		return errOwnDelay
	}
	return nil
}

var errOwnDelay = fmt.Errorf("%w: a message in a FIFO or memory queue cannot have its own delay",
	core.ErrInvalidArgument)

// delaysMessages reports whether a message in the queue can have its own delay.
func delaysMessages(c *settings.QueueConfig) bool {
	return c.Kind != settings.KindFIFO && c.Kind != settings.KindMemory
}

// coreMessages validates and converts the messages of a request.
func coreMessages(list []adminapi.NewMessage) ([]core.Message, error) {
	if n := len(list); n < 1 || n > maxMessages {
		return nil, fmt.Errorf("%w: got %d messages, want 1 to %d", errBadRequest, n, maxMessages)
	}
	msgs := make([]core.Message, len(list))
	for i, m := range list {
		var err error
		if msgs[i], err = coreMessage(m); err != nil {
			return nil, err
		}
	}
	return msgs, nil
}

// coreMessage validates m and converts it to a core message.
func coreMessage(m adminapi.NewMessage) (core.Message, error) {
	out := core.Message{
		Body:        m.BodyBase64,
		Group:       m.Group,
		DedupID:     m.DedupID,
		ContentType: m.ContentType,
		TTL:         time.Duration(m.TTL),
		Origin:      core.OriginAdmin,
	}
	if m.Body != "" {
		if m.BodyBase64 != nil {
			return out, fmt.Errorf("%w: set either body or body_base64, not both", errBadRequest)
		}
		out.Body = []byte(m.Body)
	}
	if m.Priority != nil {
		if *m.Priority < 0 || *m.Priority > core.MaxPriority {
			return out, fmt.Errorf("%w: invalid priority %d: use 0 to %d",
				core.ErrInvalidArgument, *m.Priority, core.MaxPriority)
		}
		out.Priority = message.PriorityOf(uint8(*m.Priority))
	}
	if m.Delay != nil {
		if *m.Delay < 0 {
			return out, fmt.Errorf("%w: delay must not be negative, got %v", core.ErrInvalidArgument, time.Duration(*m.Delay))
		}
		out.Delay = core.Exactly(time.Duration(*m.Delay))
	}
	for _, a := range m.Attributes {
		attribute, err := coreAttribute(a)
		if err != nil {
			return out, err
		}
		if slices.ContainsFunc(out.Attributes, func(o core.Attribute) bool { return o.Name == a.Name }) {
			return out, fmt.Errorf("%w: duplicate attribute %q", core.ErrInvalidArgument, a.Name)
		}
		out.Attributes = append(out.Attributes, attribute)
	}
	if err := out.ApplyAttributes(); err != nil {
		return out, fmt.Errorf("%w: %w", core.ErrInvalidArgument, err)
	}
	return out, nil
}

// Attribute limits, the same as in SQS.
const (
	maxAttributeName  = 256 // maximum length in bytes of an attribute's name or type
	maxNumberDigits   = 38
	minNumberExponent = -128
	maxNumberExponent = 126
)

// coreAttribute validates the attribute and converts it to the core's type. It applies the SQS rules, because an SQS client
// may receive the message.
func coreAttribute(a adminapi.Attribute) (core.Attribute, error) {
	out := core.Attribute{Name: a.Name, Type: cmp.Or(a.Type, "String"), Value: a.ValueBase64}
	if out.Value == nil {
		out.Value = []byte(a.Value)
	}
	invalid := func(format string, args ...any) (core.Attribute, error) {
		return out, fmt.Errorf("%w: attribute %.100q %s", core.ErrInvalidArgument, a.Name, fmt.Sprintf(format, args...))
	}
	lower := strings.ToLower(a.Name)
	base, _, _ := strings.Cut(out.Type, ".")
	switch {
	case a.Name == "":
		return out, fmt.Errorf("%w: attribute name is required", core.ErrInvalidArgument)
	case len(a.Name) > maxAttributeName || len(out.Type) > maxAttributeName:
		return invalid("has a name or type longer than %d bytes", maxAttributeName)
	case strings.ContainsFunc(a.Name, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("._-", r)
	}):
		return invalid("has an invalid name: use letters, digits, '.', '_' or '-'")
	case strings.HasPrefix(a.Name, ".") || strings.HasSuffix(a.Name, ".") || strings.Contains(a.Name, ".."):
		return invalid("must not start or end with a dot, or contain consecutive dots")
	case strings.HasPrefix(lower, "aws.") || strings.HasPrefix(lower, "amazon."):
		return invalid("has a reserved name prefix (AWS. or Amazon.)")
	case base != "String" && base != "Number" && base != "Binary", !isText(out.Type):
		return invalid("has invalid type %.100q: use String, Number or Binary", out.Type)
	case a.Value != "" && a.ValueBase64 != nil:
		return invalid("must not have both value and value_base64")
	case len(out.Value) == 0:
		return invalid("has no value")
	case base == "Number" && !isNumber(string(out.Value)):
		return invalid("has invalid Number value %.100q", out.Value)
	case base == "String" && !isText(string(out.Value)):
		return invalid("has an invalid String value: use UTF-8 without control characters")
	}
	return out, nil
}

// isText reports whether s is valid UTF-8 with only characters that XML allows.
func isText(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool {
		control := r < ' ' && r != '\t' && r != '\n' && r != '\r'
		return control || r == 0xFFFE || r == 0xFFFF
	})
}

var numberPattern = regexp.MustCompile(`^[+-]?([0-9]*)\.?([0-9]*)(?:[eE]([+-]?[0-9]+))?$`)

// isNumber reports whether s is a decimal number within the SQS limits.
func isNumber(s string) bool {
	parts := numberPattern.FindStringSubmatch(s)
	if parts == nil || parts[1]+parts[2] == "" {
		return false
	}
	exponent, err := strconv.Atoi(cmp.Or(parts[3], "0"))
	digits := strings.TrimLeft(parts[1]+parts[2], "0")
	if err != nil || digits == "" {
		return err == nil
	}
	// Convert to the exponent of scientific notation, which has one digit before the decimal point. For example, 123e2
	// is 1.23e4.
	exponent += len(digits) - len(parts[2]) - 1
	return len(digits) <= maxNumberDigits && minNumberExponent <= exponent && exponent <= maxNumberExponent
}

func (a *backend) receive(r *http.Request, b rawBody[adminapi.ReceiveRequest]) (adminapi.MessageList, error) {
	req := adminapi.ReceiveRequest{Max: 1}
	if err := b.decode(&req); err != nil {
		return adminapi.MessageList{}, err
	}
	if req.Max < 1 || req.Max > maxMessages {
		return adminapi.MessageList{}, fmt.Errorf("%w: invalid max %d: use 1 to %d",
			core.ErrInvalidArgument, req.Max, maxMessages)
	}
	if wait := time.Duration(req.Wait); wait < 0 || wait > maxReceiveWait {
		return adminapi.MessageList{}, fmt.Errorf("%w: invalid wait %v: use 0s to %v",
			core.ErrInvalidArgument, wait, maxReceiveWait)
	}
	o := core.ReceiveOptions{
		Max:       req.Max,
		MaxBytes:  maxResponseBytes,
		Wait:      time.Duration(req.Wait),
		AttemptID: req.AttemptID,
		Alive:     func() bool { return r.Context().Err() == nil },
	}
	if req.Visibility != nil {
		if *req.Visibility < 0 {
			return adminapi.MessageList{}, fmt.Errorf("%w: visibility must not be negative", core.ErrInvalidArgument)
		}
		o.Visibility = core.Exactly(time.Duration(*req.Visibility))
	}
	if req.AttemptID != "" {
		q, err := a.client.Queue(r.Context(), r.PathValue("queue"))
		if err == nil && q.Config.Kind != settings.KindFIFO {
			return adminapi.MessageList{}, fmt.Errorf("%w: attempt_id requires a FIFO queue", core.ErrInvalidArgument)
		}
	}
	got, err := callerOf(r).memory.receive(r.Context(), a.clientFor(r), r.PathValue("queue"), o)
	if err != nil {
		return adminapi.MessageList{}, err
	}
	q, _ := a.client.Queue(r.Context(), r.PathValue("queue")) // after a failure, only the TTLs are known
	list := adminapi.MessageList{Messages: make([]adminapi.Message, len(got))}
	for i := range got {
		d := &got[i]
		m := apiMessage(&d.Stored, d.State)
		m.Receipt = string(a.client.AppendHandle(nil, d.Receipt))
		m.Redelivered = d.Redelivered
		m.ExpiresAt = fromMillis(a.engine.ExpiresAt(&q.Config, d))
		list.Messages[i] = m
	}
	return list, nil
}

func (a *backend) settle(r *http.Request, req adminapi.SettleRequest) (adminapi.SettleResponse, error) {
	if n := len(req.Settlements); n < 1 || n > maxMessages {
		return adminapi.SettleResponse{}, fmt.Errorf("%w: got %d settlements, want 1 to %d",
			errBadRequest, n, maxMessages)
	}
	settlements := make([]core.Settlement, len(req.Settlements))
	for i, x := range req.Settlements {
		action, err := parseEnum[core.SettleAction]("action", x.Action, actionNames)
		if err != nil {
			return adminapi.SettleResponse{}, fmt.Errorf("%w: %w", core.ErrInvalidArgument, err)
		}
		if x.Delay < 0 {
			return adminapi.SettleResponse{}, fmt.Errorf("%w: delay must not be negative", core.ErrInvalidArgument)
		}
		if x.Delay > 0 && (action == core.SettleDelete || action == core.SettleDeadLetter) {
			return adminapi.SettleResponse{}, fmt.Errorf("%w: the action %s takes no delay",
				core.ErrInvalidArgument, x.Action)
		}
		settlements[i] = core.Settlement{Handle: x.Receipt, Action: action, Delay: time.Duration(x.Delay)}
		if action == core.SettleDeadLetter { // the caller has not asked to discard the message
			settlements[i].Action = core.SettlePoison
			settlements[i].Fallback = defaultDeadLetterQueue
		}
	}
	errs, err := a.clientFor(r).Settle(r.Context(), r.PathValue("queue"), settlements, nil)
	if err != nil {
		return adminapi.SettleResponse{}, err
	}
	res := adminapi.SettleResponse{Results: make([]adminapi.SettleResult, len(settlements))}
	for i, err := range errs {
		if err != nil {
			a.logFailure(r, err)
			_, e := mapError(err)
			res.Results[i].Error = &e
		}
	}
	return res, nil
}

// defaultDeadLetterQueue takes the dead letters of a queue without a dead-letter queue, as it does for JMS clients.
const defaultDeadLetterQueue = "ActiveMQ.DLQ"

// actionNames lists the API names of core.SettleAction, indexed by value.
var actionNames = []string{"delete", "extend", "release", "reject", "dead_letter"}

// peekedMessage converts a message that a search has found to its API form.
func (a *backend) peekedMessage(p *core.Peeked) adminapi.Message {
	m := displayedMessage(&p.Stored, p.State)
	key := p.Receipt.Key()
	if p.Receipt == (core.Receipt{}) { // a memory queue, which is always on this shard
		key = message.Key{Shard: uint16(a.engine.Shard()), Seq: p.Seq}
	}
	m.Ref = inspect.FormatRef(key)
	if m.Finished, m.EnqueuedAt = apiFinished(&p.Stored); m.Finished != nil {
		m.Receives = m.Finished.Attempts
		return m // an entry of a history has no delivery state
	}
	if p.Receipt != (core.Receipt{}) {
		m.Receipt = string(a.client.AppendHandle(nil, p.Receipt))
	}
	m.State = string(p.Status.State)
	m.VisibleAt = fromMillis(p.Status.DueAt)
	m.ExpiresAt = fromMillis(p.Status.ExpiresAt)
	m.TTL = adminapi.Duration(time.Duration(max(0, p.ExpiresAt-p.EnqueuedAt)) * time.Millisecond)
	m.Receiver = p.Status.Receiver
	m.ReceivedAt = fromMillis(p.Status.ReceivedAt)
	if id := p.Status.BlockedBy; id != (core.MessageID{}) {
		m.BlockedBy = id.String()
	}
	return m
}

// cursorBytes is the size of a peek response's pagination cursor before base64 encoding. The cursor encodes a
// core.PeekPos: 1 byte for Place.Kind, 8 for Place.N and 8 for Seq. Two more bytes hold Shard, unless it is 0.
const cursorBytes = 1 + 8 + 8

func formatCursor(p core.PeekPos) string {
	b := []byte{byte(p.Place.Kind)}
	b = binary.BigEndian.AppendUint64(b, p.Place.N)
	b = binary.BigEndian.AppendUint64(b, uint64(p.Seq))
	if p.Shard != core.HomeShard {
		b = binary.BigEndian.AppendUint16(b, p.Shard)
	}
	return base64.RawURLEncoding.EncodeToString(b)
}

func parseCursor(s string) (core.PeekPos, error) {
	if s == "" {
		return core.PeekPos{}, nil
	}
	errInvalid := fmt.Errorf("%w: the parameter \"after\" must be a cursor from a previous response in the same order",
		errBadRequest)
	b, err := base64.RawURLEncoding.DecodeString(s)
	var shard uint16
	if len(b) == cursorBytes+2 {
		shard = binary.BigEndian.Uint16(b[cursorBytes:])
		b = b[:cursorBytes]
	}
	if err != nil || len(b) != cursorBytes {
		return core.PeekPos{}, errInvalid
	}
	p := core.Place{Kind: core.PlaceKind(b[0]), N: binary.BigEndian.Uint64(b[1:])}
	if !validPlace(p) {
		return core.PeekPos{}, errInvalid
	}
	return core.PeekPos{Shard: shard, Place: p, Seq: core.Seq(binary.BigEndian.Uint64(b[9:]))}, nil
}

// validPlace checks the queue position in a client's pagination cursor, which may be forged. It rejects positions that
// no message can have, such as a priority above the maximum.
func validPlace(p core.Place) bool {
	switch p.Kind {
	case core.PlaceTail:
		return p.N == 0
	case core.PlacePriority:
		return p.N <= core.MaxPriority
	case core.PlaceGroup:
		return true
	case core.PlaceDelayed:
		return p.N < 1<<48
	}
	return false
}

// displayedMessage is like apiMessage for a message that a person inspects.
func displayedMessage(m *core.Stored, st core.MessageState) adminapi.Message {
	out := apiMessage(m, st)
	out.Entries = transcode.Entries(m)
	return out
}

// apiMessage converts a stored message to its API form.
func apiMessage(m *core.Stored, st core.MessageState) adminapi.Message {
	out := adminapi.Message{
		ID:            m.ID.String(),
		Sequence:      uint64(m.Seq),
		Topic:         text(m.Topic),
		Group:         text(m.Group),
		DedupID:       text(m.DedupID),
		ContentType:   text(m.ContentType),
		Priority:      m.Priority,
		EnqueuedAt:    fromMillis(m.EnqueuedAt),
		ExpiresAt:     fromMillis(m.ExpiresAt),
		Receives:      m.PriorReceives + st.Receives,
		FirstReceived: fromMillis(st.FirstReceived),
		DeadLetter:    apiDeadLetter(&m.DeadLetter),
	}
	out.Body, out.BodyBase64 = textOrBytes(m.Body)
	m.Attributes(func(a core.Attribute) bool {
		switch {
		case a.Kind == core.AttributeUser && !m.Withheld(&a, m.Origin):
		case a.Kind != core.AttributeProperty:
			return true
		case a.Name == message.PropertyCorrelationID:
			a.Type = message.TypeBinary
		case a.Name == message.PropertyReplyTo || a.Name == message.PropertyClientID:
			a.Type = message.TypeString
		default:
			return true
		}
		x := adminapi.Attribute{Name: a.Name, Type: a.Type}
		x.Value, x.ValueBase64 = textOrBytes(a.Value)
		out.Attributes = append(out.Attributes, x)
		return true
	})
	return out
}

// apiFinished returns how a message left its queue, or nil unless m is an entry of a history. It also returns when the
// message was enqueued there.
func apiFinished(m *core.Stored) (_ *adminapi.Finished, enqueuedAt time.Time) {
	f, ok := m.Finished()
	if !ok {
		return nil, fromMillis(m.EnqueuedAt)
	}
	return &adminapi.Finished{
		At:             fromMillis(m.EnqueuedAt),
		Outcome:        string(f.Outcome),
		Attempts:       f.Attempts,
		By:             f.By,
		ContentDropped: f.ContentDropped,
	}, fromMillis(f.SentAt)
}

// apiDeadLetter returns nil if the message was never dead-lettered.
func apiDeadLetter(d *core.DeadLetter) *adminapi.DeadLetter {
	if d.Reason == core.DeadLetterNone {
		return nil
	}
	return &adminapi.DeadLetter{
		Source: d.Source,
		Reason: enumName(d.Reason, inspect.ReasonNames()),
		At:     fromMillis(d.FirstAt),
	}
}

// textOrBytes returns b as a string if it is valid UTF-8, and as bytes otherwise. It also chooses bytes for a very large
// value with control characters, each of which takes six bytes in JSON.
func textOrBytes(b []byte) (string, []byte) {
	if !utf8.Valid(b) {
		return "", b
	}
	if s := string(b); len(s) <= core.DefaultBodyBytes || isText(s) {
		return s, nil
	}
	return "", b
}

// text converts b to a string, replacing invalid UTF-8, which JSON cannot represent.
func text(b []byte) string {
	if utf8.Valid(b) {
		return string(b)
	}
	return string([]rune(string(b)))
}
