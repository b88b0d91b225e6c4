package adminapi

import (
	"encoding"
	"encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/message"
)

var PeekMessages = Operation[None, MessageList]{
	Method: "GET", Path: "/api/v1/queues/{queue}/messages",
	Role: RoleOperator, Action: "queue.peek",
	ID: "peekMessages", Tag: "messages",
	Summary: "Peek at or search messages",
	Description: "Peeking neither hides a message nor counts as a receive. A message must meet all conditions. One " +
		"request examines a limited number of messages, so a page can be empty. The search is complete " +
		"only when next is absent. With reverse, the newest message comes first, whatever its group, " +
		"priority, delay or shard.",
	Parameters: []Parameter{
		queueName, smallPageLimit, pageAfter, listReverse, byID, byText, bySelector, byState, byGroup, byOlderThan,
		byNewerThan, bySource, byCause, byFrom, byUntil, byOutcome, byRef, byLooseText, byAsOf, inHistory,
	},
	Result: "A page of messages.",
	Errors: []int{404},
}

var SendMessages = Operation[PublishRequest, PublishResponse]{
	Method: "POST", Path: "/api/v1/queues/{queue}/messages",
	Role: RoleOperator, Action: "queue.send",
	ID: "sendMessages", Tag: "messages",
	Summary: "Send messages to a queue",
	Description: "Either all messages are stored or none. The request body can have up to 24 MiB, or 1.5 times " +
		"max_message_size if that is more.",
	Parameters: []Parameter{queueName},
	Example:    `{"messages": [{"body": "hello", "attributes": [{"name": "size", "type": "Number", "value": "7"}]}]}`,
	Result:     "The messages were stored.",
	Errors:     []int{404, 422, 429, 507},
}

var ExportMessages = Operation[None, ExportList]{
	Method: "GET", Path: "/api/v1/queues/{queue}/export",
	Role: RoleOperator, Action: "queue.export",
	ID: "exportMessages", Tag: "messages",
	Summary: "Export messages with all their properties",
	Description: "Finds messages as peekMessages does, and returns them in the form that importMessages takes. " +
		"The entries of a history come in the order in which their messages were sent, as in a replay. While the " +
		"broker sorts them, pages are empty and the cursor may stay the same.",
	Parameters: []Parameter{
		queueName, pageLimit, pageAfter, byID, byText, bySelector, byState, byGroup, byOlderThan, byNewerThan,
		bySource, byCause, byFrom, byUntil, byOutcome, byRef, byLooseText, byAsOf, inHistory,
	},
	Result: "A page of messages.",
	Errors: []int{404},
}

var ImportMessages = Operation[Lines, ImportResult]{
	Method: "POST", Path: "/api/v1/queues/{queue}/import",
	Role: RoleOperator, Action: "queue.import",
	ID: "importMessages", Tag: "messages",
	Summary: "Import exported messages",
	Description: "The body has one ExportedMessage per line, and up to 10,000 lines and the size of a publish " +
		"request. The import stops at the first line that is invalid or refused, so check the result for " +
		"an error even if the status is 200. After a status of 500 or higher, any number of the first " +
		"lines may have been imported.",
	Parameters: []Parameter{queueName},
	Example:    `{"body": "hello"}`,
	Result:     "What became of the lines.",
	Errors:     []int{404},
}

var ReceiveMessages = Operation[ReceiveRequest, MessageList]{
	Method: "POST", Path: "/api/v1/queues/{queue}/receive",
	Role: RoleOperator, Action: "queue.receive", Audit: AuditReadAndChange,
	ID: "receiveMessages", Tag: "messages",
	Summary: "Receive messages",
	Description: "Each message stays hidden from other consumers until it is settled or its visibility timeout " +
		"ends.",
	Parameters: []Parameter{queueName},
	Example:    `{"max": 10, "wait": "1s", "visibility": "30s"}`,
	Result:     "The received messages. The list is empty if none became available in time.",
	Errors:     []int{404, 429},
}

var SettleMessages = Operation[SettleRequest, SettleResponse]{
	Method: "POST", Path: "/api/v1/queues/{queue}/settle",
	Role: RoleOperator, Action: "queue.settle",
	ID: "settleMessages", Tag: "messages",
	Summary: "Delete, extend, release, reject or dead-letter messages",
	Description: "Each settlement succeeds or fails individually. Check each result for an error, even if the " +
		"status is 200.",
	Parameters: []Parameter{queueName},
	Example:    `{"settlements": [{"receipt": "RECEIPT", "action": "delete"}]}`,
	Result:     "One result for each settlement.",
	Errors:     []int{404},
}

// Attribute is a message attribute, which follows the SQS rules. Set either value or value_base64.
type Attribute struct {
	// Up to 256 bytes of letters, digits, dots, hyphens and underscores.
	Name string `json:"name"`
	// String (the default), Number or Binary, optionally followed by a dot and a label.
	Type        string `json:"type,omitempty"`
	Value       string `json:"value,omitempty"`        // the value as text
	ValueBase64 []byte `json:"value_base64,omitempty"` // the value as binary data
}

// NewMessage is a message to send. Set either body or body_base64. The body is limited by max_message_size, which is 16
// MiB by default.
//
//openapi:request
type NewMessage struct {
	Body       string      `json:"body,omitempty"`        // the body as text
	BodyBase64 []byte      `json:"body_base64,omitempty"` // the body as binary data
	Attributes []Attribute `json:"attributes,omitempty"`
	// Message group, up to 256 bytes. FIFO queues require it.
	Group string `json:"group,omitempty" schema:"maxLength: 256"`
	// Deduplication ID. Only FIFO queues accept it.
	DedupID     string `json:"dedup_id,omitempty"`
	ContentType string `json:"content_type,omitempty"` // MIME type of the body
	// Priority queues deliver higher values first.
	Priority *int `json:"priority,omitempty" schema:"minimum: 0, maximum: 9, default: 4"`
	// Delivery delay, up to 365d. Defaults to the delay of the queue. FIFO and memory queues reject it.
	Delay *Duration `json:"delay,omitempty"`
	TTL   Duration  `json:"ttl,omitzero"` // time to live
}

// PublishRequest holds messages to send to a queue.
//
//openapi:request
type PublishRequest struct {
	Messages []NewMessage `json:"messages" schema:"minItems: 1, maxItems: 100"`
	CopyOf   *MessageRef  `json:"copy_of,omitzero"`
}

// MessageRef names the stored message that the only message of a request is a copy of.
//
// The attributes that the copy shares with it need not follow the SQS rules. If its body, content type and attributes are
// all as peekMessages returns them, the copy also gets the headers that only the original's protocol has.
//
//openapi:request
type MessageRef struct {
	Queue string `json:"queue"`
	Ref   string `json:"ref"` // as peekMessages returns it
}

// PublishResponse holds one entry for each message of the request.
type PublishResponse struct {
	Messages []Published `json:"messages"`
	// Forwarding rules of the queue that store no copy, or that leave the outcome to a topic's subscriptions. With copy_of,
	// also what the copy lacks.
	Warnings []string `json:"warnings,omitempty"`
}

// Published is the result of sending one message.
type Published struct {
	ID string `json:"id"` // message ID
	// Sequence number of the message. It is a string because it exceeds 2^53.
	Sequence  uint64 `json:"sequence,string" schema:"pattern: '^[0-9]+$'"`
	Duplicate bool   `json:"duplicate,omitzero"` // the message was not stored again, because it is a duplicate
}

// Message is a received, peeked or retained message.
type Message struct {
	ID string `json:"id"` // message ID
	// Names this stored message in a filter, even if others have the same ID. Only peekMessages sets this field.
	Ref string `json:"ref,omitempty"`
	// Sequence number of the message. It is a string because it exceeds 2^53.
	Sequence uint64 `json:"sequence,string" schema:"pattern: '^[0-9]+$'"`
	// The body, if it is valid UTF-8 and not empty.
	Body string `json:"body,omitempty" schema:"example: hello"`
	// The body, if it is not valid UTF-8, or exceeds 16 MiB and has control characters.
	BodyBase64  []byte      `json:"body_base64,omitempty"`
	Attributes  []Attribute `json:"attributes,omitempty"`
	Topic       string      `json:"topic,omitempty"`        // the topic to which the message was published
	Group       string      `json:"group,omitempty"`        // message group
	DedupID     string      `json:"dedup_id,omitempty"`     // deduplication ID
	ContentType string      `json:"content_type,omitempty"` // MIME type of the body
	Priority    uint8       `json:"priority" schema:"minimum: 0, maximum: 9"`
	EnqueuedAt  time.Time   `json:"enqueued_at"`
	// The end of the TTL or of the queue's retention, whichever is first.
	ExpiresAt     time.Time   `json:"expires_at,omitzero"`
	Receives      uint32      `json:"receives"` // how often the message has been received
	FirstReceived time.Time   `json:"first_received,omitzero"`
	DeadLetter    *DeadLetter `json:"dead_letter,omitempty"`
	Finished      *Finished   `json:"finished,omitempty"`

	// The entries of a JMS or AMQP map, stream or list, one per line and cut off at 16 KiB.
	//
	// The text is meant for display, and its format may change. receiveMessages does not set this field.
	Entries string `json:"entries,omitempty"`

	// The receipt handle for settleMessages.
	//
	// Peek responses include it too, so that a client can delete a message without receiving it.
	Receipt string `json:"receipt,omitempty"`
	// The message was delivered before. Only receiveMessages sets this field.
	Redelivered bool `json:"redelivered,omitempty"`
	// Only peekMessages sets this field.
	State string `json:"state,omitempty" schema:"enum: [ready, in_flight, delayed, backoff, blocked, paused, expired]"`
	// The time to live with which the message was enqueued. Only peekMessages sets this field.
	TTL Duration `json:"ttl,omitzero"`
	// When a delayed or in-flight message becomes available. Only peekMessages sets this field.
	VisibleAt time.Time `json:"visible_at,omitzero"`
	// ID of the earlier message that a blocked message waits for. Absent if it waits for its group's consumer.
	BlockedBy string          `json:"blocked_by,omitempty"`
	Receiver  *inspect.Client `json:"receiver,omitzero"`
	// When the receiver got this message, or the one that blocks it.
	ReceivedAt time.Time `json:"received_at,omitzero"`
}

// DeadLetter says why and from which queue a message was dead-lettered.
type DeadLetter struct {
	Source string    `json:"source"` // name of the source queue
	Reason string    `json:"reason" schema:"enum: [max_receives, expired, rejected]"`
	At     time.Time `json:"at"`
}

// Finished says how a message left its queue. Only the entries of a history have it.
type Finished struct {
	At       time.Time `json:"at"`
	Outcome  string    `json:"outcome" schema:"enum: [acknowledged, dead_lettered, expired, discarded]"`
	Attempts uint32    `json:"attempts"`     // how often the message was delivered
	By       string    `json:"by,omitempty"` // the consumer, if there was one
	// The history did not keep the content, so the message cannot be replayed or imported.
	ContentDropped bool `json:"content_dropped,omitzero"`
}

// MessageList is a list of messages. The broker shortens the list if the bodies are large.
type MessageList struct {
	Messages []Message `json:"messages"`
	Examined int       `json:"examined,omitzero"` // how many messages peekMessages tested for this page
	Damaged  int       `json:"damaged,omitzero"`  // how many corrupt messages were skipped for this page
	// The after parameter for the next page. Absent on the last page.
	Next string `json:"next,omitempty"`
	// The as_of condition that leaves out the messages that arrive from now on. Only peekMessages sets this field.
	AsOf Time `json:"as_of,omitzero"`
}

// ReceiveRequest holds options for receiving messages.
//
//openapi:request
type ReceiveRequest struct {
	// Maximum number of messages.
	Max int `json:"max,omitzero" schema:"nullable: false, minimum: 1, maximum: 100, default: 1"`
	// How long to hide the messages, up to 12h. Defaults to the visibility timeout of the queue.
	Visibility *Duration `json:"visibility,omitempty"`
	// How long to wait for a message, up to 20s.
	Wait Duration `json:"wait,omitzero" schema:"default: 0s"`
	// For FIFO queues only. A retry with the same ID returns the same messages.
	AttemptID string `json:"attempt_id,omitempty"`
}

// SettleRequest holds the outcomes of processing messages.
//
//openapi:request
type SettleRequest struct {
	Settlements []Settlement `json:"settlements" schema:"minItems: 1, maxItems: 100"`
}

// Settlement is the outcome of processing one message.
//
//openapi:request
type Settlement struct {
	Receipt string `json:"receipt"` // the receipt handle of the message
	// The action delete removes the message, extend hides it for the delay, release makes it ready after the delay, and
	// reject applies the redelivery policy. The action dead_letter moves the message to the dead-letter queue, or
	// to ActiveMQ.DLQ if no such queue is configured.
	Action string   `json:"action" schema:"enum: [delete, extend, release, reject, dead_letter]"`
	Delay  Duration `json:"delay,omitzero"` // not allowed with the actions delete and dead_letter
}

// SettleResponse holds one entry for each settlement of the request.
type SettleResponse struct {
	Results []SettleResult `json:"results"`
}

// SettleResult is the result of a settlement. Error codes include bad_receipt, receipt_expired and not_in_flight.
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

// ExportedMessage is a message with all its stored properties. Set either body or body_base64.
type ExportedMessage struct {
	// Message ID. An import generates one if it is absent.
	ID         string              `json:"id,omitempty"`
	Body       string              `json:"body,omitempty"`
	BodyBase64 []byte              `json:"body_base64,omitempty"`
	Attributes []ExportedAttribute `json:"attributes,omitempty"`
	// The protocol that published the message, which gives the attributes their meaning.
	Protocol    string  `json:"protocol,omitempty" schema:"enum: [core, sqs, stomp, mqtt, admin, openwire, amqp, plugin]"`
	Topic       string  `json:"topic,omitempty"` // the topic to which the message was published
	Group       RawText `json:"group,omitempty"`
	DedupID     RawText `json:"dedup_id,omitempty"`
	ContentType RawText `json:"content_type,omitempty"`
	Priority    *int    `json:"priority,omitempty" schema:"minimum: 0, maximum: 9"`
	// The delay that remained at the time of the export.
	Delay         Duration    `json:"delay,omitzero"`
	EnqueuedAt    time.Time   `json:"enqueued_at,omitzero"` // an imported message gets a new enqueue time
	ExpiresAt     time.Time   `json:"expires_at,omitzero"`
	DeadLetter    *DeadLetter `json:"dead_letter,omitempty"`
	PriorReceives uint32      `json:"prior_receives,omitzero"` // receives before the message was dead-lettered
	// The state at the time of the export. An import ignores it.
	State    string    `json:"state,omitempty"`
	Finished *Finished `json:"finished,omitempty"`
}

// ExportedAttribute is a user attribute, or data that a protocol keeps with a message. Set either value or
// value_base64.
type ExportedAttribute struct {
	// Absent for a user attribute.
	Kind        string  `json:"kind,omitempty" schema:"enum: [system, property]"`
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

// ExportList is a page of exported messages.
type ExportList struct {
	Messages []ExportedMessage `json:"messages"`
	Examined int               `json:"examined,omitzero"` // how many messages were tested for this page
	Damaged  int               `json:"damaged,omitzero"`  // how many corrupt messages were skipped for this page
	// The after parameter for the next page. Absent on the last page.
	Next string `json:"next,omitempty"`
}

// ImportResult says what became of the lines of an import, which are numbered from 1.
type ImportResult struct {
	Imported   int   `json:"imported"`             // number of messages that were added
	Duplicates []int `json:"duplicates,omitempty"` // lines that deduplication kept out of the queue
	Expired    []int `json:"expired,omitempty"`    // imported lines whose expiry time has passed
	// The line that has the error. It and later lines were not imported.
	FailedLine int    `json:"failed_line,omitzero"`
	Error      *Error `json:"error,omitempty"`
}

// MessageFilter holds the conditions of a search, which select messages in any state. At least one is required.
// Without a filter, the task moves the ready messages.
//
//openapi:request
type MessageFilter struct {
	IDs       []string `json:"id,omitempty" schema:"maxItems: 1000"`
	Text      string   `json:"text,omitempty"`
	Selector  string   `json:"selector,omitempty"`
	States    []string `json:"state,omitempty" schema:"enum: [ready, in_flight, delayed, backoff, blocked, paused, expired]"`
	Group     string   `json:"group,omitempty"`
	OlderThan Duration `json:"older_than,omitzero"`
	NewerThan Duration `json:"newer_than,omitzero"`
	Source    string   `json:"source,omitempty"`
	Cause     string   `json:"cause,omitempty"`
	From      Time     `json:"from,omitzero"`
	Until     Time     `json:"until,omitzero"`
	Outcomes  []string `json:"outcome,omitempty" schema:"enum: [acknowledged, dead_lettered, expired, discarded]"`
	Refs      []string `json:"ref,omitempty" schema:"maxItems: 1000"`
	LooseText string   `json:"loose_text,omitempty"`
	AsOf      Time     `json:"as_of,omitzero"`
}

// parameters maps the name of each query parameter to its field.
func (f *MessageFilter) parameters() map[string]any {
	return map[string]any{
		"id": &f.IDs, "text": &f.Text, "selector": &f.Selector, "state": &f.States, "group": &f.Group,
		"older_than": &f.OlderThan, "newer_than": &f.NewerThan, "source": &f.Source, "cause": &f.Cause,
		"from": &f.From, "until": &f.Until, "outcome": &f.Outcomes,
		"ref": &f.Refs, "loose_text": &f.LooseText, "as_of": &f.AsOf,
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
		case *Time:
			if *v != 0 {
				query.Set(name, time.UnixMilli(int64(*v)).UTC().Format(time.RFC3339Nano))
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
		case encoding.TextUnmarshaler:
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
		From: int64(f.From), Until: int64(f.Until),
		Refs: f.Refs, LooseText: f.LooseText, AsOf: int64(f.AsOf),
	}
	for _, o := range f.Outcomes {
		out.Outcomes = append(out.Outcomes, message.Outcome(o))
	}
	for _, s := range f.States {
		out.States = append(out.States, inspect.State(s))
	}
	return out
}
