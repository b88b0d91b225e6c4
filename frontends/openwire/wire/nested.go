package wire

// The types of nested objects, other than destinations and commands.
const (
	typeBridgeFilter     Type = 91
	typeMessageID        Type = 110
	typeLocalTransaction Type = 111
	typeXATransaction    Type = 112
	typeConnectionID     Type = 120
	typeSessionID        Type = 121
	typeConsumerID       Type = 122
	typeProducerID       Type = 123
	typeBrokerID         Type = 124
)

// maxExceptionBytes is the length at which the message of an exception is truncated. Encoding at most triples the
// length, so the result always fits a string field.
const maxExceptionBytes = 8 << 10

// objectIn transfers the start of a nested object whose type must be between first and last. It returns the type, or 0
// for null. Decoding ignores t.
func (c *codec) objectIn(t, first, last Type) Type {
	if !c.present(t != 0) {
		return 0
	}
	c.byte((*byte)(&t))
	if t < first || t > last {
		c.fail(ErrMalformed, "a nested object has the unexpected type %d", t)
		return 0
	}
	return t
}

// object transfers the start of a nested object of type t, and reports whether its fields follow.
func (c *codec) object(notNull bool, t Type) bool {
	if notNull {
		return c.objectIn(t, t, t) != 0
	}
	return c.objectIn(0, t, t) != 0
}

// skippedArray transfers the start of an array that this package does not keep. Encoding writes null. Decoding returns
// the number of elements, which the caller must consume.
func (c *codec) skippedArray() int {
	if !c.present(false) {
		return 0
	}
	return int(c.readUint16())
}

func (c *codec) brokerPath() {
	for n := c.skippedArray(); n > 0 && c.err == nil; n-- {
		c.brokerID(new(string))
	}
}

// bridgeFilter skips the filter that a network bridge adds to its consumers.
func (c *codec) bridgeFilter() {
	switch {
	case !c.object(false, typeBridgeFilter):
	case c.version >= 10:
		c.brokerID(new(string))
		c.take(8) // two hop limits
	default:
		c.take(4) // one hop limit
		c.brokerID(new(string))
	}
}

func (c *codec) brokerID(v *string) {
	if c.object(*v != "", typeBrokerID) {
		c.string(v)
	}
}

func (c *codec) connectionID(v *ConnectionID) {
	if c.object(*v != "", typeConnectionID) {
		c.string((*string)(v))
	}
}

func (c *codec) sessionID(v *SessionID) {
	if c.object(*v != SessionID{}, typeSessionID) {
		c.string((*string)(&v.ConnectionID))
		c.int64(&v.Value)
	}
}

func (c *codec) consumerID(v *ConsumerID) {
	if c.object(*v != ConsumerID{}, typeConsumerID) {
		c.string((*string)(&v.ConnectionID))
		c.int64(&v.SessionID)
		c.int64(&v.Value)
	}
}

func (c *codec) producerID(v *ProducerID) {
	if c.object(*v != ProducerID{}, typeProducerID) {
		c.string((*string)(&v.ConnectionID))
		c.int64(&v.Value) // the order differs from that of a ConsumerID
		c.int64(&v.SessionID)
	}
}

func (c *codec) objectID(v *ObjectID) {
	id := *v
	if c.decoding && len(c.buf) >= 2 && c.buf[0] != 0 { // look ahead at the null flag and the type
		switch Type(c.buf[1]) {
		case typeSessionID:
			id = SessionID{}
		case typeConsumerID:
			id = ConsumerID{}
		case typeProducerID:
			id = ProducerID{}
		}
	}
	switch typed := id.(type) {
	case SessionID:
		c.sessionID(&typed)
		id = nilIfZero(typed)
	case ConsumerID:
		c.consumerID(&typed)
		id = nilIfZero(typed)
	case ProducerID:
		c.producerID(&typed)
		id = nilIfZero(typed)
	default:
		connection, _ := id.(ConnectionID)
		c.connectionID(&connection)
		id = nilIfZero(connection)
	}
	if c.decoding {
		*v = id
	}
}

func nilIfZero[T interface {
	comparable
	ObjectID
}](id T) ObjectID {
	if id == *new(T) {
		return nil
	}
	return id
}

func (c *codec) messageID(v *MessageID) {
	if !c.object(*v != MessageID{}, typeMessageID) {
		return
	}
	if c.version >= 10 {
		c.string(&v.TextView)
	}
	c.producerID(&v.ProducerID)
	c.int64(&v.ProducerSequenceID)
	c.int64(&v.BrokerSequenceID)
}

func (c *codec) transactionID(v *TransactionID) {
	var t Type
	if v.XID != "" {
		t = typeXATransaction
	} else if !v.IsZero() {
		t = typeLocalTransaction
	}
	switch c.objectIn(t, typeLocalTransaction, typeXATransaction) {
	case typeLocalTransaction:
		c.int64(&v.Value)
		c.connectionID(&v.ConnectionID)
	case typeXATransaction:
		c.xid(&v.XID)
	}
}

func (c *codec) xid(v *XID) {
	if !c.decoding {
		c.buf = append(c.buf, *v...)
		return
	}
	start := c.buf
	c.int32(new(int32))  // format
	c.bytes(new([]byte)) // global transaction
	c.bytes(new([]byte)) // branch
	size := len(start) - len(c.buf)
	if size > maxXIDBytes {
		c.fail(ErrMalformed, "an XID has %d bytes; the limit is %d", size, maxXIDBytes)
		return
	}
	*v = XID(start[:size])
}

func (c *codec) destination(v *Destination) {
	t := c.objectIn(Type(v.Kind), Type(Queue), Type(TempTopic))
	if t == 0 {
		return
	}
	if c.decoding {
		v.Kind = DestinationKind(t)
	}
	c.string(&v.Name)
}

func (c *codec) exception(v *Exception) {
	if !c.present(*v != Exception{}) {
		return
	}
	c.string(&v.Class)
	message := v.Message[:min(len(v.Message), maxExceptionBytes)]
	c.string(&message)
	if c.decoding {
		v.Message = message
	}
}
