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
)

// maxReceiveWait bounds the wait of one receive; clients ask again.
const maxReceiveWait = 20 * time.Second

func (a *access) publish(r *http.Request, b []byte) (int, any, error) {
	var req PublishRequest
	if err := decode(b, &req); err != nil {
		return 0, nil, err
	}
	msgs, err := messagesOf(req.Messages)
	if err != nil {
		return 0, nil, err
	}
	q, err := a.client.Queue(r.Context(), r.PathValue("queue"))
	if err != nil {
		return 0, nil, err
	}
	for i := range msgs {
		if n, most := messageBytes(&msgs[i]), q.Config.MaxMessageBytes; most > 0 && n > most {
			return 0, nil, fmt.Errorf("%w: it has %d bytes, and the queue takes up to %d", core.ErrTooLarge, n, most)
		}
	}
	out, err := a.client.Publish(r.Context(), r.PathValue("queue"), msgs, nil)
	if err != nil {
		return 0, nil, err
	}
	res := PublishResponse{Messages: make([]Published, len(out))}
	for i, p := range out {
		res.Messages[i] = Published{ID: p.ID.String(), Sequence: uint64(p.Seq), Duplicate: p.Duplicate}
	}
	return http.StatusOK, res, nil
}

// messagesOf returns what the core is given for the messages of a request.
func messagesOf(list []NewMessage) ([]core.Message, error) {
	if n := len(list); n < 1 || n > maxMessages {
		return nil, fmt.Errorf("%w: %d messages, not 1 to %d", errBadRequest, n, maxMessages)
	}
	msgs := make([]core.Message, len(list))
	for i, m := range list {
		var err error
		if msgs[i], err = m.message(); err != nil {
			return nil, err
		}
	}
	return msgs, nil
}

// messageBytes is the size of a message as the queue's limit counts it: body, and
// name, type and value of its attributes.
func messageBytes(m *core.Message) int64 {
	n := len(m.Body)
	for _, a := range m.Attributes {
		n += len(a.Name) + len(a.Type) + len(a.Value)
	}
	return int64(n)
}

// message returns what the core is given for m.
func (m NewMessage) message() (core.Message, error) {
	out := core.Message{
		Body:        m.BodyBase64,
		Group:       m.Group,
		DedupID:     m.DedupID,
		ContentType: m.ContentType,
		Priority:    4, // the default of JMS
		Delay:       -1,
		TTL:         time.Duration(m.TTL),
		Origin:      core.OriginAdmin,
	}
	if m.Body != "" {
		if m.BodyBase64 != nil {
			return out, fmt.Errorf("%w: a message has body or body_base64, not both", errBadRequest)
		}
		out.Body = []byte(m.Body)
	}
	if m.Priority != nil {
		if *m.Priority < 0 || *m.Priority > core.MaxPriority {
			return out, fmt.Errorf("%w: priority %d is not from 0 to %d", core.ErrInvalidArgument, *m.Priority, core.MaxPriority)
		}
		out.Priority = uint8(*m.Priority)
	}
	if m.Delay != nil {
		if *m.Delay < 0 {
			return out, fmt.Errorf("%w: a delay is not negative", core.ErrInvalidArgument)
		}
		out.Delay = time.Duration(*m.Delay)
	}
	for _, a := range m.Attributes {
		attribute, err := a.attribute()
		if err != nil {
			return out, err
		}
		if slices.ContainsFunc(out.Attributes, func(o core.Attribute) bool { return o.Name == a.Name }) {
			return out, fmt.Errorf("%w: attribute %q is given twice", core.ErrInvalidArgument, a.Name)
		}
		out.Attributes = append(out.Attributes, attribute)
	}
	return out, nil
}

// Bounds of an attribute, as SQS has them.
const (
	maxAttributeName  = 256 // bytes, as of its type
	maxNumberDigits   = 38
	minNumberExponent = -128
	maxNumberExponent = 126
)

// attribute returns what the core is given for a. What SQS refuses of an attribute is
// refused here too: its clients would get what none of them can send.
func (a Attribute) attribute() (core.Attribute, error) {
	out := core.Attribute{Name: a.Name, Type: cmp.Or(a.Type, "String"), Value: a.ValueBase64}
	if out.Value == nil {
		out.Value = []byte(a.Value)
	}
	wrong := func(format string, args ...any) (core.Attribute, error) {
		return out, fmt.Errorf("%w: attribute %.100q %s", core.ErrInvalidArgument, a.Name, fmt.Sprintf(format, args...))
	}
	lower := strings.ToLower(a.Name)
	base, _, _ := strings.Cut(out.Type, ".")
	switch {
	case a.Name == "":
		return out, fmt.Errorf("%w: an attribute has no name", core.ErrInvalidArgument)
	case len(a.Name) > maxAttributeName || len(out.Type) > maxAttributeName:
		return wrong("has a name or a type of more than %d bytes", maxAttributeName)
	case strings.ContainsFunc(a.Name, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("._-", r)
	}):
		return wrong("has a name that is not of letters, digits and . _ -")
	case strings.HasPrefix(a.Name, ".") || strings.HasSuffix(a.Name, ".") || strings.Contains(a.Name, ".."):
		return wrong("has a name with a dot at an end, or two in a row")
	case strings.HasPrefix(lower, "aws.") || strings.HasPrefix(lower, "amazon."):
		return wrong("has a name that is reserved: it begins with AWS. or Amazon.")
	case base != "String" && base != "Number" && base != "Binary" || !isText(out.Type):
		return wrong("has the type %.100q, not String, Number or Binary", out.Type)
	case a.Value != "" && a.ValueBase64 != nil:
		return wrong("has value and value_base64, not one of them")
	case len(out.Value) == 0:
		return wrong("has no value")
	case base == "Number" && !isNumber(string(out.Value)):
		return wrong("is a Number, and its value is none: %.100q", out.Value)
	case base == "String" && !isText(string(out.Value)):
		return wrong("is a String, and its value has control characters or is not UTF-8")
	}
	return out, nil
}

// isText tells whether s is UTF-8 that XML can hold.
func isText(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool {
		return r < ' ' && r != '\t' && r != '\n' && r != '\r' || r == 0xFFFE || r == 0xFFFF
	})
}

// isNumber tells whether s is a decimal number within the bounds of SQS.
func isNumber(s string) bool {
	parts := regexp.MustCompile(`^[+-]?([0-9]*)\.?([0-9]*)(?:[eE]([+-]?[0-9]+))?$`).FindStringSubmatch(s)
	if parts == nil || parts[1]+parts[2] == "" {
		return false
	}
	exponent, err := strconv.Atoi(cmp.Or(parts[3], "0"))
	digits := strings.TrimLeft(parts[1]+parts[2], "0")
	if err != nil || digits == "" {
		return err == nil
	}
	exponent += len(digits) - len(parts[2]) - 1 // of the first digit
	return len(digits) <= maxNumberDigits && minNumberExponent <= exponent && exponent <= maxNumberExponent
}

func (a *access) receive(r *http.Request, b []byte) (int, any, error) {
	req := ReceiveRequest{Max: 1}
	if err := decode(b, &req); err != nil {
		return 0, nil, err
	}
	if req.Max < 1 || req.Max > maxMessages {
		return 0, nil, fmt.Errorf("%w: max is %d, not 1 to %d", core.ErrInvalidArgument, req.Max, maxMessages)
	}
	if wait := time.Duration(req.Wait); wait < 0 || wait > maxReceiveWait {
		return 0, nil, fmt.Errorf("%w: wait is %v, not 0s to %v", core.ErrInvalidArgument, wait, maxReceiveWait)
	}
	o := core.ReceiveOptions{
		Max:        req.Max,
		MaxBytes:   maxAnswerBytes,
		Visibility: -1,
		Wait:       time.Duration(req.Wait),
		AttemptID:  req.AttemptID,
		Alive:      func() bool { return r.Context().Err() == nil },
	}
	if req.Visibility != nil {
		if o.Visibility = time.Duration(*req.Visibility); o.Visibility < 0 {
			return 0, nil, fmt.Errorf("%w: a visibility timeout is not negative", core.ErrInvalidArgument)
		}
	}
	got, err := a.client.Receive(r.Context(), r.PathValue("queue"), o, nil)
	if err != nil {
		return 0, nil, err
	}
	list := MessageList{Messages: make([]Message, len(got))}
	for i := range got {
		d := &got[i]
		m := showMessage(&d.Stored, d.State)
		m.Receipt = string(a.client.AppendHandle(nil, d.Receipt))
		m.Redelivered = d.Redelivered
		list.Messages[i] = m
	}
	return http.StatusOK, list, nil
}

func (a *access) settle(r *http.Request, b []byte) (int, any, error) {
	var req SettleRequest
	if err := decode(b, &req); err != nil {
		return 0, nil, err
	}
	if n := len(req.Settlements); n < 1 || n > maxMessages {
		return 0, nil, fmt.Errorf("%w: %d settlements, not 1 to %d", errBadRequest, n, maxMessages)
	}
	settlements := make([]core.Settlement, len(req.Settlements))
	for i, x := range req.Settlements {
		action, err := valueOf[core.SettleAction]("action", x.Action, namesOfAction())
		if err != nil {
			return 0, nil, fmt.Errorf("%w: %w", core.ErrInvalidArgument, err)
		}
		if x.Delay < 0 {
			return 0, nil, fmt.Errorf("%w: a delay is not negative", core.ErrInvalidArgument)
		}
		settlements[i] = core.Settlement{Handle: x.Receipt, Action: action, Delay: time.Duration(x.Delay)}
	}
	errs, err := a.client.Settle(r.Context(), r.PathValue("queue"), settlements, nil)
	if err != nil {
		return 0, nil, err
	}
	res := SettleResponse{Results: make([]SettleResult, len(settlements))}
	for i, err := range errs {
		if err != nil {
			_, e := explain(err)
			res.Results[i].Error = &e
		}
	}
	return http.StatusOK, res, nil
}

// namesOfAction are the spellings of core.SettleAction, by number.
func namesOfAction() []string {
	return []string{"delete", "extend", "release", "reject", "dead_letter"}
}

func (a *access) peek(r *http.Request) (int, any, error) {
	limit, err := number(r, "limit", 10, maxMessages)
	if err != nil {
		return 0, nil, err
	}
	after, err := parseCursor(r.URL.Query().Get("after"))
	if err != nil {
		return 0, nil, err
	}
	got, next, err := a.client.Peek(r.Context(), r.PathValue("queue"), after, limit)
	if err != nil {
		return 0, nil, err
	}
	list := MessageList{Messages: make([]Message, len(got))}
	now := a.engine.Now()
	size := 0
	for i := range got {
		p := &got[i]
		size += len(p.Body)
		m := showMessage(&p.Stored, p.State)
		if p.Receipt != (core.Receipt{}) {
			m.Receipt = string(a.client.AppendHandle(nil, p.Receipt))
		}
		m.State = "ready"
		visibleAt := p.State.VisibleAt
		if p.Place.Kind == core.PlaceDelayed {
			visibleAt = max(visibleAt, int64(p.Place.N))
		}
		if visibleAt > now {
			m.State, m.VisibleAt = "delayed", when(visibleAt)
		}
		if p.InFlight {
			m.State = "in_flight"
		}
		list.Messages[i] = m
	}
	if len(got) == limit || size >= core.MaxPeekBytes {
		list.Next = formatCursor(next)
	}
	return http.StatusOK, list, nil
}

// A cursor is the binary form of a core.PeekPos in base64.
const cursorBytes = 1 + 8 + 8

func formatCursor(p core.PeekPos) string {
	b := []byte{byte(p.Place.Kind)}
	b = binary.BigEndian.AppendUint64(b, p.Place.N)
	b = binary.BigEndian.AppendUint64(b, uint64(p.Seq))
	return base64.RawURLEncoding.EncodeToString(b)
}

func parseCursor(s string) (core.PeekPos, error) {
	if s == "" {
		return core.PeekPos{}, nil
	}
	made := fmt.Errorf("%w: after is not a cursor of an earlier answer", errBadRequest)
	b, err := base64.RawURLEncoding.DecodeString(s)
	if err != nil || len(b) != cursorBytes {
		return core.PeekPos{}, made
	}
	p := core.Place{Kind: core.PlaceKind(b[0]), N: binary.BigEndian.Uint64(b[1:])}
	if !isPlace(p) {
		return core.PeekPos{}, made
	}
	return core.PeekPos{Place: p, Seq: core.Seq(binary.BigEndian.Uint64(b[9:]))}, nil
}

// isPlace tells whether a message can lie at p.
func isPlace(p core.Place) bool {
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

// showMessage returns a message as the API shows it.
func showMessage(m *core.Stored, st core.MessageState) Message {
	out := Message{
		ID:            m.ID.String(),
		Sequence:      uint64(m.Seq),
		Topic:         text(m.Topic),
		Group:         text(m.Group),
		DedupID:       text(m.DedupID),
		ContentType:   text(m.ContentType),
		Priority:      m.Priority,
		EnqueuedAt:    when(m.EnqueuedAt),
		ExpiresAt:     when(m.ExpiresAt),
		Receives:      m.PriorReceives + st.Receives,
		FirstReceived: when(st.FirstReceived),
	}
	out.Body, out.BodyBase64 = textOrBytes(m.Body)
	m.Attributes(func(a core.Attribute) bool {
		if a.Kind == core.AttributeUser {
			x := Attribute{Name: a.Name, Type: a.Type}
			x.Value, x.ValueBase64 = textOrBytes(a.Value)
			out.Attributes = append(out.Attributes, x)
		}
		return true
	})
	if m.DeadLetter.Reason != core.DeadLetterNone {
		out.DeadLetter = &DeadLetter{
			Source: m.DeadLetter.Source,
			Reason: nameOf(m.DeadLetter.Reason, namesOfReason()),
			At:     when(m.DeadLetter.FirstAt),
		}
	}
	return out
}

// textOrBytes returns b as text if it is UTF-8, else as it is.
func textOrBytes(b []byte) (string, []byte) {
	if utf8.Valid(b) {
		return string(b), nil
	}
	return "", b
}

// text returns b with what is not UTF-8 replaced: JSON has no other form.
func text(b []byte) string {
	if utf8.Valid(b) {
		return string(b)
	}
	return string([]rune(string(b)))
}
