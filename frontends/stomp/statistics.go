package stomp

import (
	"errors"
	"fmt"
	"html"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// replyStatistics handles a SEND to one of ActiveMQ's statistics destinations.
func (c *conn) replyStatistics(f *frame.Frame, to dest.Name) *fault {
	h := frame.Header{Name: message.HeaderReplyTo, Value: f.Get(message.HeaderReplyTo)}
	correlation := ""
	h.Bytes = []byte(h.Value)
	header := &frame.Header{Name: message.HeaderCorrelationID, Value: f.Get(message.HeaderCorrelationID)}
	bad := setShort(&correlation, header)
	if bad == nil {
		bad = c.replyTo(&h)
	}
	if bad != nil {
		return bad
	}
	replyTo, _ := dest.ParseReplyTo(string(h.Bytes))
	err := c.dest.ReplyStatistics(dest.StatisticsRequest{
		To: to, ReplyTo: replyTo,
		Has: func(name string) bool { _, ok := f.Lookup(name); return ok },
		Encode: func(values []dest.Statistic) (core.Message, error) {
			return statisticsMessage(values, correlation), nil
		},
	})
	switch {
	case errors.Is(err, dest.ErrInvalid), errors.Is(err, dest.ErrNotFound), errors.Is(err, dest.ErrUnsupported):
		return fail("Invalid destination", "%v.", err)
	case err != nil:
		return coreFault(err, h.Value)
	}
	c.sendReceipt(f)
	return nil
}

// statisticsMessage returns a reply in the XML form that ActiveMQ gives a map message.
func statisticsMessage(values []dest.Statistic, correlation string) core.Message {
	body := []byte("<map>\n")
	for _, v := range values {
		tag := "string"
		switch v.Value.(type) {
		case bool:
			tag = "boolean"
		case int32:
			tag = "int"
		case int64:
			tag = "long"
		case float64:
			tag = "double"
		}
		body = fmt.Appendf(body, "  <entry>\n    <string>%s</string>\n    <%s>%s</%[2]s>\n  </entry>\n",
			v.Name, tag, html.EscapeString(fmt.Sprint(v.Value)))
	}
	m := core.Message{Body: append(body, "</map>"...), Origin: core.OriginSTOMP, Attributes: []core.Attribute{
		{Name: message.HeaderType, Value: []byte("Advisory")},
		{Name: "transformation", Value: []byte("jms-map-xml")},
		{Kind: core.AttributeProperty, Name: message.HeaderPersistent, Value: []byte("false")},
	}}
	if correlation != "" {
		attribute := core.Attribute{Name: message.HeaderCorrelationID, Value: []byte(correlation)}
		m.Attributes = append(m.Attributes, attribute)
	}
	return m
}
