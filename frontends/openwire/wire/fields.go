package wire

// newCommand returns an empty command of type t, or nil if t is not the type of a supported command.
func newCommand(t Type) Command {
	if isMessage(t) {
		return &Message{Kind: t}
	}
	switch t {
	case TypeWireFormatInfo:
		return new(WireFormatInfo)
	case TypeBrokerInfo:
		return new(BrokerInfo)
	case TypeConnectionInfo:
		return new(ConnectionInfo)
	case TypeSessionInfo:
		return new(SessionInfo)
	case TypeConsumerInfo:
		return new(ConsumerInfo)
	case TypeProducerInfo:
		return new(ProducerInfo)
	case TypeTransactionInfo:
		return new(TransactionInfo)
	case TypeDestinationInfo:
		return new(DestinationInfo)
	case TypeRemoveSubscriptionInfo:
		return new(RemoveSubscriptionInfo)
	case TypeKeepAliveInfo:
		return new(KeepAliveInfo)
	case TypeShutdownInfo:
		return new(ShutdownInfo)
	case TypeRemoveInfo:
		return new(RemoveInfo)
	case TypeControlCommand:
		return new(ControlCommand)
	case TypeFlushCommand:
		return new(FlushCommand)
	case TypeConnectionError:
		return new(ConnectionError)
	case TypeConsumerControl:
		return new(ConsumerControl)
	case TypeConnectionControl:
		return new(ConnectionControl)
	case TypeProducerAck:
		return new(ProducerAck)
	case TypeMessagePull:
		return new(MessagePull)
	case TypeMessageDispatch:
		return new(MessageDispatch)
	case TypeMessageAck:
		return new(MessageAck)
	case TypeResponse:
		return new(Response)
	case TypeDataArrayResponse:
		return new(EmptyArrayResponse)
	case TypeExceptionResponse:
		return new(ExceptionResponse)
	}
	return nil
}

func isMessage(t Type) bool { return TypeMessage <= t && t <= TypeBlobMessage }

// command transfers the fields of cmd. A type switch, unlike an interface method, keeps the codec off the heap.
func (c *codec) command(cmd Command) {
	if cmd.Type() != TypeWireFormatInfo {
		c.header(cmd.Head())
	}
	switch v := cmd.(type) {
	case *WireFormatInfo:
		c.wireFormatInfo(v)
	case *BrokerInfo:
		c.brokerInfo(v, 0)
	case *ConnectionInfo:
		c.connectionInfo(v)
	case *SessionInfo:
		c.sessionID(&v.SessionID)
	case *ConsumerInfo:
		c.consumerInfo(v)
	case *ProducerInfo:
		c.producerInfo(v)
	case *TransactionInfo:
		c.transactionInfo(v)
	case *DestinationInfo:
		c.destinationInfo(v)
	case *RemoveSubscriptionInfo:
		c.removeSubscriptionInfo(v)
	case *RemoveInfo:
		c.objectID(&v.ObjectID)
		c.int64(&v.LastDeliveredSequenceID)
	case *ControlCommand:
		c.string(&v.Command)
	case *ConnectionError:
		c.exception(&v.Exception)
		c.connectionID(&v.ConnectionID)
	case *ConsumerControl:
		c.consumerControl(v)
	case *ConnectionControl:
		c.connectionControl(v)
	case *ProducerAck:
		c.producerID(&v.ProducerID)
		c.int32(&v.Size)
	case *MessagePull:
		c.messagePull(v)
	case *MessageDispatch:
		c.messageDispatch(v)
	case *MessageAck:
		c.messageAck(v)
	case *Message:
		c.message(v)
	case *Response:
		c.int32(&v.CorrelationID)
	case *EmptyArrayResponse:
		c.int32(&v.CorrelationID)
		if c.present(true) { // the length has two bytes
			c.byte(new(byte))
			c.byte(new(byte))
		}
	case *ExceptionResponse:
		c.int32(&v.CorrelationID)
		c.exception(&v.Exception)
	}
}

func (c *codec) header(h *Header) {
	c.int32(&h.CommandID)
	c.bool(&h.ResponseRequired)
}

func (c *codec) brokerInfo(v *BrokerInfo, depth int) {
	c.brokerID(&v.BrokerID)
	c.string(&v.BrokerURL)
	for n := c.skippedArray(); n > 0 && c.err == nil; n-- { // peers
		if c.object(false, TypeBrokerInfo) && c.checkDepth(depth) {
			var peer BrokerInfo
			c.header(&peer.Header)
			c.brokerInfo(&peer, depth+1)
		}
	}
	c.string(&v.BrokerName)
	c.bool(new(bool)) // slave broker
	c.bool(new(bool)) // master broker
	c.bool(&v.FaultTolerantConfiguration)
	c.bool(new(bool)) // duplex connection
	c.bool(&v.NetworkConnection)
	c.int64(new(int64))   // connection number
	c.string(new(string)) // upload URL
	c.string(new(string)) // network properties
}

func (c *codec) connectionInfo(v *ConnectionInfo) {
	c.connectionID(&v.ConnectionID)
	c.string(&v.ClientID)
	c.string(&v.Password)
	c.string(&v.UserName)
	c.brokerPath()
	c.bool(new(bool)) // master connector
	c.bool(&v.Manageable)
	c.bool(&v.ClientMaster)
	c.bool(&v.FaultTolerant)
	c.bool(&v.FailoverReconnect)
	c.string(&v.ClientIP)
}

func (c *codec) consumerInfo(v *ConsumerInfo) {
	c.consumerID(&v.ConsumerID)
	c.bool(&v.Browser)
	c.destination(&v.Destination)
	c.int32(&v.PrefetchSize)
	c.int32(&v.MaximumPendingMessageLimit)
	c.bool(&v.DispatchAsync)
	c.string(&v.Selector)
	if c.version >= 10 {
		c.string(&v.ClientID)
	}
	c.string(&v.SubscriptionName)
	c.bool(&v.NoLocal)
	c.bool(&v.Exclusive)
	c.bool(&v.Retroactive)
	c.int8(&v.Priority)
	c.brokerPath()
	c.bridgeFilter()
	c.bool(&v.NetworkSubscription)
	c.bool(&v.OptimizedAcknowledge)
	c.bool(&v.NoRangeAcks)
	for n := c.skippedArray(); n > 0 && c.err == nil; n-- { // network consumer path
		c.consumerID(new(ConsumerID))
	}
}

func (c *codec) producerInfo(v *ProducerInfo) {
	c.producerID(&v.ProducerID)
	c.destination(&v.Destination)
	c.brokerPath()
	c.bool(&v.DispatchAsync)
	c.int32(&v.WindowSize)
}

func (c *codec) transactionInfo(v *TransactionInfo) {
	c.connectionID(&v.ConnectionID)
	c.transactionID(&v.TransactionID)
	c.byte((*byte)(&v.Operation))
}

func (c *codec) destinationInfo(v *DestinationInfo) {
	c.connectionID(&v.ConnectionID)
	c.destination(&v.Destination)
	c.byte((*byte)(&v.Operation))
	c.int64(&v.Timeout)
	c.brokerPath()
}

func (c *codec) removeSubscriptionInfo(v *RemoveSubscriptionInfo) {
	c.connectionID(&v.ConnectionID)
	c.string(&v.SubscriptionName)
	c.string(&v.ClientID)
}

func (c *codec) consumerControl(v *ConsumerControl) {
	c.destination(&v.Destination)
	c.bool(&v.Close)
	c.consumerID(&v.ConsumerID)
	c.int32(&v.Prefetch)
	c.bool(&v.Flush)
	c.bool(&v.Start)
	c.bool(&v.Stop)
}

func (c *codec) connectionControl(v *ConnectionControl) {
	c.bool(&v.Close)
	c.bool(&v.Exit)
	c.bool(&v.FaultTolerant)
	c.bool(&v.Resume)
	c.bool(&v.Suspend)
	c.string(&v.ConnectedBrokers)
	c.string(&v.ReconnectTo)
	c.bool(&v.RebalanceConnection)
	c.bytes(new([]byte)) // token
}

func (c *codec) messagePull(v *MessagePull) {
	c.consumerID(&v.ConsumerID)
	c.destination(&v.Destination)
	c.int64(&v.Timeout)
	c.string(&v.CorrelationID)
	c.messageID(&v.MessageID)
}

func (c *codec) messageDispatch(v *MessageDispatch) {
	c.consumerID(&v.ConsumerID)
	c.destination(&v.Destination)
	var t Type
	if v.Message != nil {
		t = v.Message.Type()
	}
	if t = c.objectIn(t, TypeMessage, TypeBlobMessage); t != 0 {
		if c.decoding {
			v.Message = &Message{Kind: t}
		}
		c.header(&v.Message.Header)
		c.message(v.Message)
	}
	c.int32(&v.RedeliveryCounter)
}

func (c *codec) messageAck(v *MessageAck) {
	c.destination(&v.Destination)
	c.transactionID(&v.TransactionID)
	c.consumerID(&v.ConsumerID)
	c.byte((*byte)(&v.AckType))
	c.messageID(&v.FirstMessageID)
	c.messageID(&v.LastMessageID)
	c.int32(&v.MessageCount)
	c.exception(&v.PoisonCause)
}

// messageHead transfers the leading fields of a message, which identify it.
func (c *codec) messageHead(v *Message) {
	c.producerID(&v.ProducerID)
	c.destination(&v.Destination)
	c.transactionID(&v.TransactionID)
	c.destination(&v.OriginalDestination)
	c.messageID(&v.MessageID)
}

func (c *codec) message(v *Message) {
	c.messageHead(v)
	c.transactionID(new(TransactionID)) // original transaction
	c.string(&v.GroupID)
	c.int32(&v.GroupSequence)
	c.string(&v.CorrelationID)
	c.bool(&v.Persistent)
	c.int64(&v.Expiration)
	c.int8(&v.Priority)
	c.destination(&v.ReplyTo)
	c.int64(&v.Timestamp)
	c.string(&v.JMSType)
	c.content(v)
	c.bytes(&v.Properties)
	c.dataStructure(&v.DataStructure)
	c.consumerID(&v.TargetConsumerID)
	c.bool(&v.Compressed)
	c.int32(&v.RedeliveryCounter)
	c.brokerPath()
	c.int64(new(int64)) // arrival
	c.string(&v.UserID)
	c.bool(new(bool)) // received by a bridge
	c.bool(&v.Droppable)
	c.brokerPath() // cluster
	c.int64(&v.BrokerInTime)
	c.int64(&v.BrokerOutTime)
	if c.version >= 10 {
		c.bool(&v.GroupFirstForConsumer)
	}
	if v.Kind == TypeBlobMessage {
		c.string(new(string)) // URL
		c.string(new(string)) // MIME type
		c.bool(new(bool))     // deleted by the broker
	}
}

// dataStructure transfers the subject of an advisory: a ConnectionInfo, ConsumerInfo, DestinationInfo or RemoveInfo, or a
// Message that has no subject itself. Anything else is malformed.
func (c *codec) dataStructure(v *Command) {
	var t Type
	if *v != nil {
		t = (*v).Type()
	}
	t = c.objectIn(t, TypeConnectionInfo, TypeBlobMessage)
	isInfo := t == TypeConnectionInfo || t == TypeConsumerInfo || t == TypeDestinationInfo || t == TypeRemoveInfo
	expected := isInfo || isMessage(t)
	switch {
	case t == 0:
	case c.inSubject || !expected:
		c.fail(ErrMalformed, "a message contains an object of the unexpected type %d", t)
	default:
		if c.decoding {
			*v = newCommand(t)
		}
		c.inSubject = true
		c.command(*v)
		c.inSubject = false
	}
}
