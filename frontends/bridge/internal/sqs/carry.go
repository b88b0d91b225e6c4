package sqs

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"net/http"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsmiddleware "github.com/aws/aws-sdk-go-v2/aws/middleware"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go/middleware"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// fallbackGroup is the group of a carried message that has none, in case the remote's queue is a FIFO queue.
const fallbackGroup = "bridge"

// errTrustChanged ends a sender, whose successor encodes its messages for the new trust.
var errTrustChanged = errors.New("the user's authorization as a bridge has changed")

// assumedTrust is the context key of the message.Trust for which a request's messages are encoded.
type assumedTrust struct{}

// announce adds the header with which a LeaseMQ remote recognizes the bridge.
func announce(r *http.Request) {
	assumed, _ := r.Context().Value(assumedTrust{}).(message.Trust)
	r.Header.Set(awswire.BridgeHeader, cmp.Or(string(assumed), awswire.BridgeUnknown))
}

// recognize learns the remote's trust from a response. It returns errTrustChanged if the request assumed a different one.
func (c *conn) recognize(ctx context.Context, response *http.Response) error {
	value := response.Header.Get(awswire.BridgeHeader)
	mayBeFromProxy := value == "" && response.StatusCode > http.StatusBadRequest
	if value == awswire.BridgeUnknown || mayBeFromProxy {
		return nil
	}
	trust := message.ParseTrust(value)
	c.mu.Lock()
	defer c.mu.Unlock()
	if trust != c.trust {
		c.trust = trust
		c.recognized(trust)
	}
	if assumed, ok := ctx.Value(assumedTrust{}).(message.Trust); ok && assumed != trust {
		return errTrustChanged
	}
	return nil
}

// assumeTrust makes the sender encode its messages for the trust in the remote's latest response.
func (s *sender) assumeTrust() {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.trust = s.conn.trust
	s.ctx = context.WithValue(s.ctx, assumedTrust{}, s.trust)
}

// encode converts a message for the sender's trust.
func (s *sender) encode(m *driver.Outgoing) (e entry, err error) {
	label := message.PathLabel(m.Path)
	if s.trust == message.Trusted {
		label = message.CarriedLabel
		e.done = m.Done
		e.MessageBody = aws.String(base64.StdEncoding.EncodeToString(m.Carry(s.conn.now())))
		e.MessageGroupId = aws.String(fallbackGroup)
		e.MessageDeduplicationId = &m.Key
	} else if e, err = s.convert(m); err != nil {
		return e, err
	}
	if s.trust == message.Foreign || label == "" {
		return e, nil
	}
	if e.MessageSystemAttributes == nil {
		e.MessageSystemAttributes = map[string]types.MessageSystemAttributeValue{}
	}
	e.MessageSystemAttributes[awswire.LabelAttribute] = types.MessageSystemAttributeValue{
		DataType:    aws.String("String"),
		StringValue: &label,
	}
	return e, nil
}

// isFromLeaseMQ reports whether a response comes from a broker that has recognized the bridge. Any other server may pass on
// the system attributes that its clients have sent.
func isFromLeaseMQ(result middleware.Metadata) bool {
	response, ok := awsmiddleware.GetRawResponse(result).(*smithyhttp.Response)
	return ok && message.ParseTrust(response.Header.Get(awswire.BridgeHeader)) != message.Foreign
}

// decode converts a received message, and reads its label if it is labeled.
func decode(from *types.Message, labeled bool) driver.Incoming {
	in := convert(from)
	if labeled {
		in.Label = from.Attributes[awswire.LabelAttribute]
	}
	if in.Label == message.CarriedLabel {
		data, err := base64.StdEncoding.DecodeString(aws.ToString(from.Body))
		in.Err = err
		if err == nil {
			in.Message = core.Message{Body: data}
		}
	}
	return in
}
