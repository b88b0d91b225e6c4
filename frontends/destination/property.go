package destination

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// Attribute types of JMS properties. They are valid SQS data types, and they are persisted.
const (
	typeString = "String"
	typeByte   = "Number.byte"
	typeShort  = "Number.short"
	typeInt    = "Number.int"
	typeLong   = "Number.long"
	typeFloat  = "Number.float"
	typeDouble = "Number.double"
	typeBinary = "Binary"
	// SQS numbers cannot be infinite or NaN, so those values have string types.
	typeSpecialFloat  = "String.float"
	typeSpecialDouble = "String.double"
)

// PropertyAttribute converts a property to an attribute. It returns false unless the value is a string, a bool, a []byte,
// a float or a signed integer with a fixed size.
func PropertyAttribute(name string, value any) (a core.Attribute, ok bool) {
	a.Name = name
	switch v := value.(type) {
	case string:
		a.Type = typeString
		a.Value = []byte(v)
	case bool:
		a.Type = message.TypeBoolean
		a.Value = strconv.AppendBool(nil, v)
	case int8:
		a.Type = typeByte
		a.Value = decimal(int64(v))
	case int16:
		a.Type = typeShort
		a.Value = decimal(int64(v))
	case int32:
		a.Type = typeInt
		a.Value = decimal(int64(v))
	case int64:
		a.Type = typeLong
		a.Value = decimal(v)
	case float32:
		a.Type, a.Value = formatFloat(float64(v), 32, typeFloat, typeSpecialFloat)
	case float64:
		a.Type, a.Value = formatFloat(v, 64, typeDouble, typeSpecialDouble)
	case []byte:
		a.Type = typeBinary
		a.Value = v
	}
	return a, a.Type != ""
}

func decimal(n int64) []byte { return strconv.AppendInt(nil, n, 10) }

// formatFloat returns the attribute type and text of f. The type is special if f is infinite or NaN.
func formatFloat(f float64, bits int, finite, special string) (string, []byte) {
	text := strconv.AppendFloat(nil, f, 'g', -1, bits)
	if math.IsNaN(f) || math.IsInf(f, 0) {
		return special, text
	}
	if !bytes.ContainsAny(text, ".e") {
		text = append(text, ".0"...) // or selectors would divide the value as an integer
	}
	return finite, text
}

// PropertyValue returns the Java value of an attribute. A value that does not suit its type is delivered as a string.
func PropertyValue(a *core.Attribute) any {
	if strings.HasPrefix(a.Type, typeBinary) {
		return a.Value
	}
	text := string(a.Value)
	typ := a.Type
	if a.Kind == core.AttributeProperty && a.Name == message.PropertyOriginalExpiration {
		typ = typeLong
	}
	switch {
	case typ == message.TypeBoolean:
		return text == "true"
	case typ == typeSpecialFloat, typ == typeSpecialDouble, strings.HasPrefix(typ, "Number"):
		return number(typ, text)
	}
	return text
}

// number parses a numeric attribute. If the type names no Java type that can hold the value, the result is the first of
// int, long and double that can. An integer that is too large for a long stays a string.
func number(typ, text string) any {
	float := typ == typeFloat || typ == typeSpecialFloat
	if float || typ == typeDouble || typ == typeSpecialDouble || strings.ContainsAny(text, ".eE") {
		if f, err := strconv.ParseFloat(text, 32); float && err == nil {
			return float32(f)
		}
		if f, err := strconv.ParseFloat(text, 64); err == nil {
			return f
		}
		return text
	}
	n, err := strconv.ParseInt(text, 10, 64)
	switch {
	case err != nil:
		return text
	case typ == typeByte && n == int64(int8(n)):
		return int8(n)
	case typ == typeShort && n == int64(int16(n)):
		return int16(n)
	case typ != typeLong && n == int64(int32(n)):
		return int32(n)
	}
	return n
}

// ApplyProperty applies a property that has a meaning in ActiveMQ or Artemis to a message, and reports whether the
// property must also be stored. Call [Repeat.Start] after the last property. See [SetDelay] for now.
//
// As in ActiveMQ, scheduling properties are not stored, so a consumer that forwards the message does not delay it again.
func ApplyProperty(out *core.Message, repeat *Repeat, name string, value any, now int64) (store bool, err error) {
	switch name {
	case message.HeaderJMSUserID:
		return false, nil
	case "AMQ_SCHEDULED_DELAY", "AMQ_SCHEDULED_TIME", "_AMQ_SCHED_DELIVERY":
		repeat.MarkDelayed()
		return false, SetDelay(out, name, value, name != "AMQ_SCHEDULED_DELAY", now)
	case "AMQ_SCHEDULED_PERIOD", "AMQ_SCHEDULED_REPEAT", "AMQ_SCHEDULED_CRON", "AMQ_SCHEDULER_ACTION":
		return false, repeat.Set(name, value)
	case "_AMQ_LVQ_NAME":
		return false, fmt.Errorf("%s is %w: there are no last-value queues; use ActiveMQ.Retain with a topic",
			name, ErrUnsupported)
	case "_AMQ_DUPL_ID", "_AMQ_GROUP_ID": // Artemis's properties, which STOMP senders can use too
		switch a, _ := PropertyAttribute(name, value); {
		case len(a.Value) > core.MaxGroupBytes:
			return false, fmt.Errorf("%w: %s is longer than %d bytes",
				core.ErrInvalidArgument, name, core.MaxGroupBytes)
		case name == "_AMQ_DUPL_ID":
			out.DedupID = string(a.Value)
		case out.Group == "":
			out.Group = string(a.Value)
		}
	}
	return true, nil
}

// invalidNumber returns the error for a property whose value is not the number that want describes.
func invalidNumber(name, want string, value any) error {
	got := "another type"
	if n, ok := integer(value); ok {
		got = strconv.FormatInt(n, 10)
	} else if text, ok := value.(string); ok {
		got = fmt.Sprintf("%.100q", text)
	}
	return fmt.Errorf("%w: %s must be %s, got %s", core.ErrInvalidArgument, name, want, got)
}

// SetDelay applies a property that holds a delay or, if absolute is set, a delivery time. Both are in milliseconds. If a
// message has several, the longest delay applies. If now is 0, SetDelay reads the system clock.
//
// A delay postpones the message's expiry, which must already be set. A delivery time does not, as JMS specifies.
func SetDelay(out *core.Message, name string, value any, absolute bool, now int64) error {
	ms, ok := integer(value)
	if ok && absolute {
		now = cmp.Or(now, time.Now().UnixMilli())
		ms = max(ms, now) - now
	}
	if !ok || ms < 0 || Milliseconds(ms) > settings.MaxDelay {
		return invalidNumber(name, "milliseconds, at most a year from now", value)
	}
	if !absolute {
		PostponeExpiry(out, Milliseconds(ms)-max(out.Delay, 0))
	}
	out.Delay = core.Exactly(max(out.Delay, Milliseconds(ms)))
	return nil
}

// PostponeExpiry makes a message's time to live start after a delay, as in ActiveMQ. The caller must not pass on the
// sender's expiry time, by which consumers would discard the message.
func PostponeExpiry(m *core.Message, delay time.Duration) {
	if delay <= 0 {
		return
	}
	if m.TTL > core.TTLImmediate {
		m.TTL += min(delay, math.MaxInt64-m.TTL)
	}
	if m.ExpiresAt > 0 {
		m.ExpiresAt += min(delay.Milliseconds(), math.MaxInt64-m.ExpiresAt)
	}
}

// integer converts a property value as Message.getLongProperty does.
func integer(value any) (int64, bool) {
	switch v := value.(type) {
	case int8:
		return int64(v), true
	case int16:
		return int64(v), true
	case int32:
		return int64(v), true
	case int64:
		return v, true
	case string:
		const maxDigits = 64 // an error would copy a longer text
		n, err := strconv.ParseInt(v[:min(len(v), maxDigits)], 10, 64)
		return n, err == nil && len(v) <= maxDigits
	}
	return 0, false
}

// Milliseconds converts ms to a duration. A value that would overflow is capped at about 146 years.
func Milliseconds(ms int64) time.Duration {
	return time.Duration(min(ms, math.MaxInt64/2/int64(time.Millisecond))) * time.Millisecond
}

// expiryToleranceMS is how far the sender's JMSExpiration may be from the broker's expiry time and still be delivered.
// Consumers discard messages by that header, so a sender's wrong clock must not determine it.
const expiryToleranceMS = 10_000

// Expiration returns the JMSExpiration of a delivery. The sent argument is the sender's value, or 0.
func Expiration(d *core.Delivery, sent int64) int64 {
	switch {
	case d.ExpiresAt == 0 || d.Immediate(): // the client would discard a message whose time to live is zero
		return 0
	case sent >= d.ExpiresAt-expiryToleranceMS && sent <= d.ExpiresAt+expiryToleranceMS:
		if e, _ := d.Envelope(); !e.Reissued { // a repetition expires later than the sender's value
			return sent
		}
	}
	return d.ExpiresAt
}
