package message

import "strconv"

// PropertyOriginalExpiration names a property of dead-lettered messages. The value is the message's former expiry time,
// in Unix milliseconds.
const PropertyOriginalExpiration = "originalExpiration"

// Immediate reports whether the message was published with a time to live of zero.
func (s *Stored) Immediate() bool { return s.ExpiresAt == s.EnqueuedAt }

// ClearExpiry removes the message's expiry time, and resets the headers that the publisher used to set the expiry. If
// the message has fewer than MaxStoredAttributes attributes, the old time is saved as PropertyOriginalExpiration.
func (s *Stored) ClearExpiry() {
	if s.ExpiresAt == 0 {
		return
	}
	var encoded []byte
	count := 0
	add := func(a Attribute) {
		if count < MaxStoredAttributes {
			encoded = appendAttribute(encoded, &a)
			count++
		}
	}
	s.Attributes(func(a Attribute) bool {
		switch property := a.Kind == AttributeProperty; {
		case property && a.Name == "expires":
			add(Attribute{Kind: a.Kind, Name: a.Name, Value: []byte("0")})
		case property && (a.Name == "expiration" || a.Name == "ttl"), a.Name == PropertyOriginalExpiration:
		default:
			add(a)
		}
		return true
	})
	add(Attribute{
		Kind:  AttributeProperty,
		Name:  PropertyOriginalExpiration,
		Value: strconv.AppendInt(nil, s.ExpiresAt, 10),
	})
	s.ExpiresAt = 0
	s.attributes = encoded
	s.attributeCount = count
}
