package adminapi

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/go-json-experiment/json"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
)

// Attribute is a message attribute. The Value field holds UTF-8 text, and ValueBase64 holds any other data.
type Attribute struct {
	Name        string `json:"name"`
	Type        string `json:"type,omitempty"`
	Value       string `json:"value,omitempty"`
	ValueBase64 []byte `json:"value_base64,omitempty"`
}

// NewMessage is a message to send. Absent fields take the queue's defaults.
type NewMessage struct {
	Body        string      `json:"body,omitempty"`
	BodyBase64  []byte      `json:"body_base64,omitempty"`
	Attributes  []Attribute `json:"attributes,omitempty"`
	Group       string      `json:"group,omitempty"`
	DedupID     string      `json:"dedup_id,omitempty"`
	ContentType string      `json:"content_type,omitempty"`
	Priority    *int        `json:"priority,omitempty"` // 0 to 9; default 4
	Delay       *Duration   `json:"delay,omitempty"`
	TTL         Duration    `json:"ttl,omitzero"`
}

// PublishRequest is a request to send messages to a queue. Either all of them are stored or none.
type PublishRequest struct {
	Messages []NewMessage `json:"messages"`
}

// PublishResponse has one entry for each message of the request.
type PublishResponse struct {
	Messages []Published `json:"messages"`
}

// Published is the result of sending one message.
type Published struct {
	ID        string `json:"id"`
	Sequence  uint64 `json:"sequence,string"`
	Duplicate bool   `json:"duplicate,omitzero"`
}

// Message is a peeked or delivered message.
type Message struct {
	ID            string      `json:"id"`
	Sequence      uint64      `json:"sequence,string"`
	Body          string      `json:"body,omitempty"`
	BodyBase64    []byte      `json:"body_base64,omitempty"`
	Attributes    []Attribute `json:"attributes,omitempty"`
	Topic         string      `json:"topic,omitempty"` // set if the message was published to a topic
	Group         string      `json:"group,omitempty"`
	DedupID       string      `json:"dedup_id,omitempty"`
	ContentType   string      `json:"content_type,omitempty"`
	Priority      uint8       `json:"priority"`
	EnqueuedAt    time.Time   `json:"enqueued_at"`
	ExpiresAt     time.Time   `json:"expires_at,omitzero"`
	Receives      uint32      `json:"receives"`
	FirstReceived time.Time   `json:"first_received,omitzero"`
	DeadLetter    *DeadLetter `json:"dead_letter,omitempty"`

	// Receipt is the receipt handle. Peek responses include it too, so that a client can delete a message without
	// receiving it.
	Receipt     string `json:"receipt,omitempty"`
	Redelivered bool   `json:"redelivered,omitempty"` // set only in receive responses
	State       string `json:"state,omitempty"`       // set only in peek responses; see inspect.State
	// VisibleAt is when a delayed or in-flight message will become available to consumers. It is set only in peek
	// responses, and only if the message has a pending delay or visibility timeout.
	VisibleAt time.Time `json:"visible_at,omitzero"`
	// These fields are set only in peek responses; see [inspect.Status].
	BlockedBy  string          `json:"blocked_by,omitempty"`
	Receiver   *inspect.Client `json:"receiver,omitzero"`
	ReceivedAt time.Time       `json:"received_at,omitzero"`
}

// DeadLetter records why and from which queue a message was dead-lettered.
type DeadLetter struct {
	Source string    `json:"source"`
	Reason string    `json:"reason"`
	At     time.Time `json:"at"`
}

// MessageList is a page of messages.
type MessageList struct {
	Messages []Message `json:"messages"`
	Examined int       `json:"examined,omitzero"` // messages that a peek tested for this page
	Damaged  int       `json:"damaged,omitzero"`  // those of them that it skipped because they are corrupt
	Next     string    `json:"next,omitempty"`    // "after" parameter for the next page; empty on the last page
}

// ReceiveRequest is a request to receive messages and hide them for a visibility timeout.
type ReceiveRequest struct {
	Max        int       `json:"max,omitzero"`         // 1 to 100; default 1
	Visibility *Duration `json:"visibility,omitempty"` // defaults to the queue's visibility timeout
	Wait       Duration  `json:"wait,omitzero"`        // long-poll wait time, up to 20s
	AttemptID  string    `json:"attempt_id,omitempty"`
}

// SettleRequest reports the outcome of processing received messages; see [Settlement].
type SettleRequest struct {
	Settlements []Settlement `json:"settlements"`
}

// Settlement says what to do with one received message. Action is "delete", "extend", "release", "reject" or
// "dead_letter".
type Settlement struct {
	Receipt string   `json:"receipt"`
	Action  string   `json:"action"`
	Delay   Duration `json:"delay,omitzero"`
}

// SettleResponse has one entry for each settlement of the request.
type SettleResponse struct {
	Results []SettleResult `json:"results"`
}

// SettleResult is the outcome of one [Settlement]. Error is nil if it succeeded.
type SettleResult struct {
	Error *Error `json:"error,omitempty"`
}

// Limits of one request that sends or imports messages.
const (
	// MaxPublishBytes limits the size of a publish request. With core.ScaleLimit, it has room for the largest body
	// in base64.
	MaxPublishBytes = 24 << 20
	MaxImportBytes  = MaxPublishBytes * core.MaxBodyBytes / core.DefaultBodyBytes // with the highest max_message_size
	MaxImportLines  = 10_000
)

// LinesContentType is the content type of an import request, which has one JSON [ExportedMessage] per line.
const LinesContentType = "application/x-ndjson"

// ExportedMessage is a message with all its stored properties. In an import, every field is optional.
type ExportedMessage struct {
	ID          string              `json:"id,omitempty"`
	Body        string              `json:"body,omitempty"`
	BodyBase64  []byte              `json:"body_base64,omitempty"`
	Attributes  []ExportedAttribute `json:"attributes,omitempty"`
	Protocol    string              `json:"protocol,omitempty"` // that published the message; it gives the attributes their meaning
	Topic       string              `json:"topic,omitempty"`
	Group       RawText             `json:"group,omitempty"`
	DedupID     RawText             `json:"dedup_id,omitempty"`
	ContentType RawText             `json:"content_type,omitempty"`
	Priority    *int                `json:"priority,omitempty"`
	Delay       Duration            `json:"delay,omitzero"` // that remained at the time of the export
	// EnqueuedAt is not imported. As after a move, a message's age and retention period start again.
	EnqueuedAt    time.Time   `json:"enqueued_at,omitzero"`
	ExpiresAt     time.Time   `json:"expires_at,omitzero"`
	DeadLetter    *DeadLetter `json:"dead_letter,omitempty"`
	PriorReceives uint32      `json:"prior_receives,omitzero"` // before the message was dead-lettered
	State         string      `json:"state,omitempty"`         // at the time of the export; not imported
}

// ExportedAttribute is like [Attribute], but can also be one of the attributes in which protocols keep their own data.
type ExportedAttribute struct {
	Kind        string  `json:"kind,omitempty"` // "system" or "property"; empty for a user attribute
	Name        RawText `json:"name"`
	Type        RawText `json:"type,omitempty"`
	Value       string  `json:"value,omitempty"`
	ValueBase64 []byte  `json:"value_base64,omitempty"`
}

// RawText is text from a client, which need not be UTF-8. In JSON it is a string if it is, and {"base64": "..."} if not.
type RawText string

type rawBytes struct {
	Base64 []byte `json:"base64"`
}

// MarshalJSON implements [json.Marshaler].
func (t RawText) MarshalJSON() ([]byte, error) {
	if utf8.ValidString(string(t)) {
		return json.Marshal(string(t))
	}
	return json.Marshal(rawBytes{[]byte(t)})
}

// UnmarshalJSON implements [json.Unmarshaler].
func (t *RawText) UnmarshalJSON(b []byte) error {
	var raw rawBytes
	if json.Unmarshal(b, (*string)(t)) == nil {
		return nil
	} else if json.Unmarshal(b, &raw, json.RejectUnknownMembers(true)) != nil {
		return errors.New("expected a string")
	}
	*t = RawText(raw.Base64)
	return nil
}

// ExportList is a page of exported messages. Its other fields are those of [MessageList].
type ExportList struct {
	Messages []ExportedMessage `json:"messages"`
	Examined int               `json:"examined,omitzero"`
	Damaged  int               `json:"damaged,omitzero"`
	Next     string            `json:"next,omitempty"`
}

// ImportResult says what became of the lines of an import, which are numbered from 1.
type ImportResult struct {
	Imported   int   `json:"imported"`
	Duplicates []int `json:"duplicates,omitempty"` // lines that deduplication kept out of the queue
	Expired    []int `json:"expired,omitempty"`    // imported lines whose expiry time has already passed
	// FailedLine is the line that Error refers to. Neither it nor any later line was imported.
	FailedLine int    `json:"failed_line,omitzero"`
	Error      *Error `json:"error,omitempty"`
}

// MessageFilter selects the messages that meet all its conditions; see [inspect.Filter]. As query parameters, the
// conditions have the same names as in JSON, and id and state can be repeated.
type MessageFilter struct {
	IDs       []string `json:"id,omitempty"`
	Text      string   `json:"text,omitempty"`
	Selector  string   `json:"selector,omitempty"`
	States    []string `json:"state,omitempty"`
	Group     string   `json:"group,omitempty"`
	OlderThan Duration `json:"older_than,omitzero"`
	NewerThan Duration `json:"newer_than,omitzero"`
	Source    string   `json:"source,omitempty"`
	Cause     string   `json:"cause,omitempty"`
}

// parameters maps the name of each query parameter to its field.
func (f *MessageFilter) parameters() map[string]any {
	return map[string]any{
		"id": &f.IDs, "text": &f.Text, "selector": &f.Selector, "state": &f.States, "group": &f.Group,
		"older_than": &f.OlderThan, "newer_than": &f.NewerThan, "source": &f.Source, "cause": &f.Cause,
	}
}

// FilterParameters lists the query parameters of a MessageFilter.
func FilterParameters() []string { return slices.Collect(maps.Keys(new(MessageFilter).parameters())) }

// Query returns the filter as query parameters.
func (f *MessageFilter) Query() url.Values {
	query := url.Values{}
	for name, field := range f.parameters() {
		switch v := field.(type) {
		case *[]string:
			query[name] = *v
		case *string:
			if *v != "" {
				query.Set(name, *v)
			}
		case *Duration:
			if *v != 0 {
				query.Set(name, time.Duration(*v).String())
			}
		}
	}
	return query
}

// ParseFilter is the inverse of [MessageFilter.Query].
func ParseFilter(query url.Values) (f MessageFilter, _ error) {
	for name, field := range f.parameters() {
		if !query.Has(name) {
			continue
		}
		switch v := field.(type) {
		case *[]string:
			*v = query[name]
		case *string:
			*v = query.Get(name)
		case *Duration:
			if err := v.UnmarshalText([]byte(query.Get(name))); err != nil {
				return f, fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	return f, nil
}

// IsZero reports whether the filter has no condition.
func (f *MessageFilter) IsZero() bool {
	converted := f.Core()
	return converted.IsZero()
}

// Core converts f to the core's type. The core validates it.
func (f *MessageFilter) Core() inspect.Filter {
	out := inspect.Filter{
		IDs: f.IDs, Text: f.Text, Selector: f.Selector, Group: f.Group, Source: f.Source, Cause: f.Cause,
		MinAge: time.Duration(f.OlderThan), MaxAge: time.Duration(f.NewerThan),
	}
	for _, s := range f.States {
		out.States = append(out.States, inspect.State(s))
	}
	return out
}
