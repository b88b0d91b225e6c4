package router

import (
	"slices"

	"github.com/leasemq/broker/core"
)

// attachmentBytes is the size above which a message crosses a link as an attachment; see link.Splitter. No message of the
// default maximum size reaches it.
const attachmentBytes = core.DefaultBodyBytes * 5 / 4

// Split implements link.Splitter.
func (r *request[In]) Split() (any, [][]byte) {
	if msgs := r.messages(); msgs == nil || !anyLarge(*msgs, bodyOf) {
		return nil, nil
	}
	rest := *r
	return &rest, takeBytes(rest.messages(), bodyOf)
}

// Join implements link.Splitter.
func (r *request[In]) Join(attachments [][]byte) bool {
	return putBytes(r.messages(), bodyOf, attachments)
}

// messages returns the messages of a publish, or nil for another call.
func (r *request[In]) messages() *[]core.Message {
	switch body := any(&r.Body).(type) {
	case *publishCall:
		return &body.Messages
	case *core.TopicPublish:
		return &body.Messages
	}
	return nil
}

// Split implements link.Splitter.
func (r *response[Out]) Split() (any, [][]byte) {
	if all := r.deliveries(); all == nil || !anyLarge(*all, recordOf) {
		return nil, nil
	}
	rest := *r
	return &rest, takeBytes(rest.deliveries(), recordOf)
}

// Join implements link.Splitter.
func (r *response[Out]) Join(attachments [][]byte) bool {
	return putBytes(r.deliveries(), recordOf, attachments)
}

// deliveries returns the result of a receive, or nil for another call.
func (r *response[Out]) deliveries() *[]delivery {
	all, _ := any(&r.Body).(*[]delivery)
	return all
}

func bodyOf(m *core.Message) *[]byte { return &m.Body }
func recordOf(d *delivery) *[]byte   { return &d.Record }

func anyLarge[T any](items []T, field func(*T) *[]byte) bool {
	for i := range items {
		if len(*field(&items[i])) > attachmentBytes {
			return true
		}
	}
	return false
}

// takeBytes replaces the items with copies in which the field is empty, and returns the field's values.
func takeBytes[T any](items *[]T, field func(*T) *[]byte) [][]byte {
	*items = slices.Clone(*items)
	values := make([][]byte, len(*items))
	for i := range values {
		f := field(&(*items)[i])
		values[i] = *f
		*f = nil
	}
	return values
}

// putBytes reverses takeBytes. It reports whether there is one value for each item.
func putBytes[T any](items *[]T, field func(*T) *[]byte, values [][]byte) bool {
	if items == nil || len(*items) != len(values) {
		return false
	}
	for i, v := range values {
		*field(&(*items)[i]) = v
	}
	return true
}
