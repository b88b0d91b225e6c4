package admin

import (
	"bytes"
	"cmp"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/internal/transcode"
	"github.com/leasemq/broker/internal/textfile"
)

// maxExportPage limits the messages in one response of an export.
const maxExportPage = 1000

var attributeKindNames = []string{"", "system", "property"}

func (a *backend) exportMessages(r *http.Request) (adminapi.ExportList, error) {
	o, err := parseSearch(r, maxMessages, maxExportPage)
	if err != nil {
		return adminapi.ExportList{}, err
	}
	find := a.search
	if o.History {
		find = a.exportHistory
	}
	page, next, err := find(r, o)
	if err != nil {
		return adminapi.ExportList{}, err
	}
	q, err := a.client.Queue(r.Context(), r.PathValue("queue"))
	list := adminapi.ExportList{
		Messages: make([]adminapi.ExportedMessage, len(page.Messages)),
		Examined: page.Examined,
		Damaged:  page.Damaged,
		Next:     next,
	}
	now := a.engine.Now()
	for i := range page.Messages {
		p := &page.Messages[i]
		m := adminapi.ExportedMessage{
			ID:            p.ID.String(),
			Protocol:      enumName(p.Origin, originNames),
			Topic:         string(p.Topic),
			Priority:      new(int(p.Priority)),
			Group:         adminapi.RawText(p.Group),
			DedupID:       adminapi.RawText(p.DedupID),
			ContentType:   adminapi.RawText(p.ContentType),
			ExpiresAt:     fromMillis(p.ExpiresAt),
			DeadLetter:    apiDeadLetter(&p.DeadLetter),
			PriorReceives: p.PriorReceives,
		}
		if m.Finished, m.EnqueuedAt = apiFinished(&p.Stored); m.Finished == nil {
			m.State = string(p.Status.State)
		}
		m.Body, m.BodyBase64 = compactText(p.Body)
		for x := range p.Attributes {
			value, encoded := compactText(x.Value)
			m.Attributes = append(m.Attributes, adminapi.ExportedAttribute{
				Kind:        enumName(x.Kind, attributeKindNames),
				Name:        adminapi.RawText(x.Name),
				Type:        adminapi.RawText(x.Type),
				Value:       value,
				ValueBase64: encoded,
			})
		}
		if p.Status.DueAt > now && p.Status.State != inspect.InFlight && delaysMessages(&q.Config) {
			m.Delay = adminapi.Duration(min(time.Duration(p.Status.DueAt-now)*time.Millisecond, settings.MaxDelay))
		}
		undoAdvance(&m, a.engine.ClockStatus().Advanced)
		list.Messages[i] = m
	}
	return list, err
}

// undoAdvance converts the times of a message from the advanced time of a test to real time.
func undoAdvance(m *adminapi.ExportedMessage, by time.Duration) {
	times := []*time.Time{&m.EnqueuedAt, &m.ExpiresAt}
	if m.DeadLetter != nil {
		times = append(times, &m.DeadLetter.At)
	}
	if m.Finished != nil {
		times = append(times, &m.Finished.At)
	}
	for _, t := range times {
		if !t.IsZero() {
			*t = t.Add(-by)
		}
	}
}

// compactText is like textOrBytes, but also chooses bytes if JSON's escapes could make a line too long to import.
func compactText(b []byte) (string, []byte) {
	if len(b) <= core.DefaultBodyBytes/2 && isText(string(b)) {
		return string(b), nil
	}
	return "", b
}

// importMessages publishes the lines in order, and stops at the first that cannot be imported. It returns an error only
// if it imported nothing, or if it does not know what it imported.
func (s *Server) importMessages(
	a *backend, r *http.Request, body rawBody[adminapi.Lines],
) (adminapi.ImportResult, error) {
	if bytes.Count(bytes.TrimSuffix(body, []byte("\n")), []byte("\n")) >= adminapi.MaxImportLines {
		return adminapi.ImportResult{}, fmt.Errorf("%w: a request can import at most %d lines",
			core.ErrTooLarge, adminapi.MaxImportLines)
	}
	q, err := a.client.Queue(r.Context(), r.PathValue("queue"))
	if err != nil {
		return adminapi.ImportResult{}, err
	}
	var res adminapi.ImportResult
	fail := func(line int, err error) {
		s.logFailure(r, err)
		_, e := mapError(err)
		res.FailedLine = line
		res.Error = &e
	}
	isAdmin := s.access.callerRole(callerOf(r)) == adminapi.RoleAdmin
	var msgs []core.Message
	var lines []int
	for i, line := range bytes.Split(textfile.NormalizeLines(body), []byte("\n")) {
		if len(bytes.TrimSpace(line)) == 0 {
			continue
		}
		m, err := parseExported(line, &q.Config)
		if err == nil {
			err = a.checkImported(&m, isAdmin)
		}
		if err != nil {
			fail(i+1, err)
			break
		}
		m.ExpiresAt = a.client.ExpiryFromSender(m.ExpiresAt)
		msgs = append(msgs, m)
		lines = append(lines, i+1)
	}
	// A publish is atomic, so halving the batch after each refusal finds the line that is refused. It also splits a
	// batch whose groups belong to different shards. Each success doubles the size again.
	for size := maxExportPage; len(msgs) > 0; {
		size = min(size, len(msgs))
		published, err := a.clientFor(r).Publish(r.Context(), q.Name, msgs[:size], nil)
		switch status, _ := mapError(err); {
		case err == nil:
			a.accepted.Add(int64(len(published)))
			countImported(&res, published, msgs, lines, a.engine.Now())
			msgs = msgs[size:]
			lines = lines[size:]
			size = min(2*size, maxExportPage)
		case status == http.StatusInternalServerError || isStop(err) || r.Context().Err() != nil:
			return adminapi.ImportResult{}, err
		case size > 1:
			size /= 2
		default:
			fail(lines[0], err)
			msgs = nil
		}
	}
	return res, nil
}

// checkImported refuses a message that would let the caller do more than a send allows.
func (a *backend) checkImported(m *core.Message, isAdmin bool) error {
	source := ""
	if m.Imported != nil {
		source = m.Imported.Source
	}
	switch {
	case strings.HasPrefix(source, settings.ScheduledPrefix): // a redrive would publish it as any user that it names
		return fmt.Errorf("%w: the source %s holds delayed topic messages; change or remove dead_letter",
			core.ErrForbidden, source)
	case strings.HasPrefix(source, settings.HistoryPrefix): // a redrive would forge an entry
		return fmt.Errorf("%w: the source %s is a history; change or remove dead_letter", core.ErrForbidden, source)
	case !isAdmin && a.client.ReservedQueue(source): // a redrive would put it into a client's session
		return fmt.Errorf("%w: the source %s is an internal queue; import as an admin, or change or remove dead_letter",
			core.ErrForbidden, source)
	case len(m.Attributes) > message.MaxStoredAttributes:
		return nil // the core refuses it
	}
	var stored core.Stored
	if err := message.Decode(message.AppendRecord(nil, m, m.ID, m.CountedBytes(), 0, 0), &stored); err != nil {
		return fmt.Errorf("%w: %w", core.ErrInvalidArgument, err)
	}
	envelope, _ := stored.Envelope()
	if err := transcode.CheckEncoded(m, &envelope); err != nil {
		return fmt.Errorf("%w: consumers could not decode the message: %w; correct or remove its system attributes",
			core.ErrInvalidArgument, err)
	}
	if isAdmin {
		return nil
	}
	return checkClaims(m, &stored)
}

// checkClaims refuses a message that names its sender, or whose body a consumer would deserialize.
func checkClaims(m *core.Message, stored *core.Stored) error {
	namesSender := func(x core.Attribute) bool {
		isIdentity := x.Name == message.HeaderJMSUserID || x.Name == message.HeaderUserID
		return isIdentity && !stored.UnverifiedIdentity(x.Name)
	}
	switch {
	case slices.ContainsFunc(m.Attributes, namesSender), transcode.EncodesSender(stored):
		return fmt.Errorf(
			"%w: consumers trust the attributes %s and %s to name the sender; import as an admin, or remove them",
			core.ErrForbidden, message.HeaderJMSUserID, message.HeaderUserID)
	case transcode.IsObject(stored):
		return fmt.Errorf("%w: consumers deserialize the body of an ObjectMessage; import as an admin",
			core.ErrForbidden)
	}
	return nil
}

// countImported records the results of the first len(published) messages, whose line numbers are in lines.
func countImported(
	res *adminapi.ImportResult, published []core.Published, msgs []core.Message, lines []int, now int64,
) {
	for i, p := range published {
		if p.Duplicate {
			res.Duplicates = append(res.Duplicates, lines[i])
			continue
		}
		res.Imported++
		if msgs[i].ExpiresAt != 0 && msgs[i].ExpiresAt <= now {
			res.Expired = append(res.Expired, lines[i])
		}
	}
}

// parseExported converts one line of an import to a message for a queue with the given settings.
func parseExported(line []byte, queue *settings.QueueConfig) (out core.Message, err error) {
	invalid := func(format string, args ...any) (core.Message, error) {
		return out, fmt.Errorf("%w: %s", core.ErrInvalidArgument, fmt.Sprintf(format, args...))
	}

	var m *adminapi.ExportedMessage
	err = decode(line, &m)
	switch {
	case errors.Is(err, json.ErrUnknownName):
		return out, fmt.Errorf("%w; use the format of an export, not of a peek", err)
	case err != nil:
		return out, err
	case m == nil:
		return invalid("unexpected JSON null")
	case m.Finished != nil && m.Finished.ContentDropped:
		return invalid("the history did not keep the content of this message; skip the line")
	}

	common := adminapi.NewMessage{
		Body: m.Body, BodyBase64: m.BodyBase64, Priority: m.Priority, Delay: &m.Delay,
		Group: string(m.Group), DedupID: string(m.DedupID), ContentType: string(m.ContentType),
	}
	out, err = coreMessage(common)
	if err != nil {
		return out, err
	}

	origin := slices.Index(originNames, m.Protocol)
	id, validID := inspect.ParseID(m.ID)
	switch {
	case m.Protocol != "" && origin < 0:
		return invalid("unknown protocol %.100q", m.Protocol)
	case m.ID != "" && !validID:
		return invalid("the id %.100q is not a UUID", m.ID)
	case m.Delay > 0 && !delaysMessages(queue):
		return out, errOwnDelay
	case m.PriorReceives > 0 && m.DeadLetter == nil:
		return invalid("prior_receives requires dead_letter")
	}

	out.ID = id
	out.Topic = m.Topic
	if m.Protocol != "" {
		out.Origin = core.Origin(origin)
	}
	if !m.ExpiresAt.IsZero() {
		out.ExpiresAt = max(m.ExpiresAt.UnixMilli(), 1)
	}
	if queue.Kind == settings.KindFIFO && !queue.ContentDedup {
		out.DedupID = cmp.Or(out.DedupID, m.ID) // as in a move
	}

	if d := m.DeadLetter; d != nil {
		reason, err := parseEnum[core.DeadLetterReason]("reason", d.Reason, inspect.ReasonNames()[1:])
		if err != nil {
			return invalid("dead_letter: %v", err)
		}
		if !settings.ValidQueueName(d.Source) {
			return invalid("dead_letter: the source %.100q is not a queue name", d.Source)
		}
		out.Imported = &message.ImportedDeadLetter{PriorReceives: m.PriorReceives}
		out.Imported.DeadLetter = core.DeadLetter{
			Source:  d.Source,
			Reason:  reason + 1, // the first name was skipped above
			FirstAt: max(d.At.UnixMilli(), 0),
		}
	}

	out.Attributes = make([]core.Attribute, len(m.Attributes))
	for i, attribute := range m.Attributes {
		out.Attributes[i], err = importedAttribute(attribute, m.Protocol)
		if err != nil {
			return out, err
		}
	}
	return out, nil
}

// importedAttribute converts x to the core's type. A user attribute of a message that no protocol has published must follow
// the rules for new messages.
func importedAttribute(x adminapi.ExportedAttribute, protocol string) (core.Attribute, error) {
	kind, err := parseEnum[core.AttributeKind]("kind", x.Kind, attributeKindNames)
	switch {
	case err != nil:
		return core.Attribute{}, fmt.Errorf(
			"%w: attribute %.100q has invalid kind %.100q: use system or property, or omit it",
			core.ErrInvalidArgument, x.Name, x.Kind)
	case x.Name == "" && (kind != core.AttributeUser || protocol != originNames[core.OriginMQTT]):
		// MQTT allows a user property without a name, so an export can have one.
		return core.Attribute{}, fmt.Errorf("%w: attribute name is required", core.ErrInvalidArgument)
	case protocol == "" && kind == core.AttributeUser, x.Value != "" && x.ValueBase64 != nil:
		return coreAttribute(adminapi.Attribute{
			Name: string(x.Name), Type: string(x.Type), Value: x.Value, ValueBase64: x.ValueBase64,
		})
	}
	return core.Attribute{
		Kind:  kind,
		Name:  string(x.Name),
		Type:  string(x.Type),
		Value: append(x.ValueBase64, x.Value...),
	}, nil
}
