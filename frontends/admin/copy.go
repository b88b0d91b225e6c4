package admin

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/internal/transcode"
)

// requestedMessages validates and converts the messages of a request. The warning says what a copy lacks, if anything.
func (a *backend) requestedMessages(
	r *http.Request, req *adminapi.PublishRequest,
) (_ []core.Message, warning string, _ error) {
	if req.CopyOf == nil {
		msgs, err := coreMessages(req.Messages)
		return msgs, "", err
	}
	if len(req.Messages) != 1 {
		return nil, "", fmt.Errorf("%w: got %d messages with copy_of, want 1", errBadRequest, len(req.Messages))
	}
	found, err := a.findStored(r.Context(), req.CopyOf)
	if err == nil {
		err = callerOf(r).memory.reservePage(core.PeekedBytes(found))
	}
	if err != nil {
		return nil, "", err
	}
	if len(found) == 0 {
		msgs, err := coreMessages(req.Messages)
		if err != nil {
			return nil, "", fmt.Errorf("%w; the original has left its queue, so the rules for new messages apply", err)
		}
		return msgs, "the original has left its queue, so the copy lacks any headers that only its protocol has", nil
	}
	m, warning, err := a.copyMessage(&found[0].Stored, req.Messages[0])
	return []core.Message{m}, warning, err
}

// findStored returns the message that ref names, or nothing if it has left its queue.
func (a *backend) findStored(ctx context.Context, ref *adminapi.MessageRef) ([]core.Peeked, error) {
	o := core.SearchOptions{Limit: 1, Filter: inspect.Filter{Refs: []string{ref.Ref}, States: inspect.States()}}
	for {
		page, err := a.client.Search(ctx, ref.Queue, o)
		if err != nil || len(page.Messages) > 0 || !page.More {
			return page.Messages, withQueueName(err, ref.Queue)
		}
		o.After = page.Next
	}
}

// copyMessage converts m, which started as the API form of a stored message.
func (a *backend) copyMessage(original *core.Stored, m adminapi.NewMessage) (_ core.Message, warning string, _ error) {
	var stored []core.Attribute
	for x := range original.Attributes {
		stored = append(stored, x)
	}
	wanted := slices.DeleteFunc(slices.Clone(m.Attributes), func(x adminapi.Attribute) bool {
		return x.Name == message.AttributeTopic && len(original.Topic) > 0 && x.Value == string(original.Topic)
	})
	bare := m
	bare.Attributes = nil
	out, err := coreMessage(bare)
	if err != nil {
		return out, "", err
	}
	out.Origin = original.Origin
	out.Topic = string(original.Topic)
	if m.Group == text(original.Group) {
		out.Group = string(original.Group) // which need not be UTF-8
	}

	shown := apiMessage(original, core.MessageState{})
	sameBody := bytes.Equal(out.Body, original.Body) && m.ContentType == shown.ContentType
	regrouped := len(original.Group) > 0 && out.Group != string(original.Group) // AMQP's headers repeat the group
	if sameBody && !regrouped && slices.EqualFunc(wanted, shown.Attributes, sameAttribute) {
		out.ContentType = string(original.ContentType)
		out.Attributes = stored
		return out, "", nil
	}

	// System attributes can describe the body or repeat the attributes, so an edited copy must not have them.
	if transcode.Entries(original) != "" {
		return out, "", fmt.Errorf(
			"%w: a map, stream or list can be copied only with its body, group and attributes unchanged",
			core.ErrInvalidArgument)
	}
	if slices.ContainsFunc(stored, func(x core.Attribute) bool { return x.Kind == core.AttributeSystem }) {
		warning = "the copy was edited, so it lacks the headers that only the original's protocol has"
	}
	if plain, err := coreMessage(m); err == nil {
		return plain, warning, nil
	}
	if out.Attributes, err = editedAttributes(wanted, shown.Attributes); err != nil {
		return out, "", err
	}
	return out, warning, a.checkImported(&out, false)
}

// editedAttributes converts the attributes of a copy. Only those that the original lacks must follow the rules for new
// messages.
func editedAttributes(wanted, original []adminapi.Attribute) (out []core.Attribute, _ error) {
	for _, x := range wanted {
		converted, err := coreAttribute(x)
		isKept := slices.ContainsFunc(original, func(y adminapi.Attribute) bool { return sameAttribute(x, y) })
		if !isKept && err != nil {
			return nil, err
		}
		if !isKept && slices.ContainsFunc(out, func(y core.Attribute) bool { return y.Name == x.Name }) {
			return nil, fmt.Errorf("%w: duplicate attribute %q", core.ErrInvalidArgument, x.Name)
		}
		out = append(out, converted)
	}
	return out, nil
}

func sameAttribute(x, y adminapi.Attribute) bool {
	sameType := cmp.Or(x.Type, message.TypeString) == cmp.Or(y.Type, message.TypeString)
	return sameType && x.Name == y.Name && x.Value+string(x.ValueBase64) == y.Value+string(y.ValueBase64)
}
