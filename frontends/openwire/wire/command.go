package wire

// Type is the byte that identifies a command or a nested object.
type Type byte

// The types of commands.
const (
	TypeWireFormatInfo         Type = 1
	TypeBrokerInfo             Type = 2
	TypeConnectionInfo         Type = 3
	TypeSessionInfo            Type = 4
	TypeConsumerInfo           Type = 5
	TypeProducerInfo           Type = 6
	TypeTransactionInfo        Type = 7
	TypeDestinationInfo        Type = 8
	TypeRemoveSubscriptionInfo Type = 9
	TypeKeepAliveInfo          Type = 10
	TypeShutdownInfo           Type = 11
	TypeRemoveInfo             Type = 12
	TypeControlCommand         Type = 14
	TypeFlushCommand           Type = 15
	TypeConnectionError        Type = 16
	TypeConsumerControl        Type = 17
	TypeConnectionControl      Type = 18
	TypeProducerAck            Type = 19
	TypeMessagePull            Type = 20
	TypeMessageDispatch        Type = 21
	TypeMessageAck             Type = 22
	TypeMessage                Type = 23
	TypeBytesMessage           Type = 24
	TypeMapMessage             Type = 25
	TypeObjectMessage          Type = 26
	TypeStreamMessage          Type = 27
	TypeTextMessage            Type = 28
	TypeBlobMessage            Type = 29
	TypeResponse               Type = 30
	TypeExceptionResponse      Type = 31
	TypeDataArrayResponse      Type = 33
)

// AckType is the meaning of a MessageAck.
type AckType byte

// The types of acknowledgement.
const (
	AckDelivered   AckType = iota // the application has the messages but has not acknowledged them
	AckPoison                     // the client has given up on the messages
	AckStandard                   // the messages are consumed
	AckRedelivered                // the client is redelivering the messages locally
	AckIndividual                 // only LastMessageID is consumed
	AckUnmatched                  // the messages do not match a durable subscription
	AckExpired                    // the messages expired in the client
)

// TransactionOperation is the meaning of a TransactionInfo.
type TransactionOperation byte

// Local transactions use TxBegin, TxCommitOnePhase and TxRollback. The other operations belong to XA.
const (
	TxBegin TransactionOperation = iota
	TxPrepare
	TxCommitOnePhase
	TxCommitTwoPhase
	TxRollback
	TxRecover
	TxForget
	TxEnd
)

// DestinationOperation is the meaning of a DestinationInfo.
type DestinationOperation byte

// The operations on a destination.
const (
	DestinationAdd DestinationOperation = iota
	DestinationRemove
)

// Command is a pointer to one of the structs in this package that embed Header.
type Command interface {
	// Type returns the type byte of the command.
	Type() Type
	// Head returns the fields that all commands share.
	Head() *Header
}

// Header holds the fields that all commands share.
type Header struct {
	CommandID        int32
	ResponseRequired bool
}

// Head returns h.
func (h *Header) Head() *Header { return h }

// WireFormatInfo is the first command in each direction. It has no command ID on the wire. See [Offer] and [Negotiate].
type WireFormatInfo struct {
	Header
	Version                   int32
	TightEncoding             bool
	Cache                     bool
	StackTrace                bool
	SizePrefixDisabled        bool
	TCPNoDelay                bool
	MaxInactivity             int64 // milliseconds of silence after which a peer is dead; 0 disables the check
	MaxInactivityInitialDelay int64 // milliseconds before the first check
	MaxFrameSize              int64 // bytes; 0 means no limit
	ProviderName              string
	ProviderVersion           string
	Host                      string // the host in a Java client's URL; its failover transport omits it
}

// Type implements Command.
func (*WireFormatInfo) Type() Type { return TypeWireFormatInfo }

// BrokerInfo describes a broker. Java clients wait for it after WireFormatInfo. Only network bridges send it to a
// broker.
type BrokerInfo struct {
	Header
	BrokerID                   string
	BrokerURL                  string
	BrokerName                 string
	FaultTolerantConfiguration bool
	NetworkConnection          bool
}

// Type implements Command.
func (*BrokerInfo) Type() Type { return TypeBrokerInfo }

// ConnectionInfo logs in.
type ConnectionInfo struct {
	Header
	ConnectionID      ConnectionID
	ClientID          string
	Password          string
	UserName          string
	Manageable        bool
	ClientMaster      bool
	FaultTolerant     bool // the client uses the failover transport
	FailoverReconnect bool // the client is restoring an earlier connection
	ClientIP          string
}

// Type implements Command.
func (*ConnectionInfo) Type() Type { return TypeConnectionInfo }

// SessionInfo opens a session.
type SessionInfo struct {
	Header
	SessionID SessionID
}

// Type implements Command.
func (*SessionInfo) Type() Type { return TypeSessionInfo }

// ConsumerInfo creates a consumer or a browser.
type ConsumerInfo struct {
	Header
	ConsumerID                 ConsumerID
	Browser                    bool
	Destination                Destination
	PrefetchSize               int32
	MaximumPendingMessageLimit int32
	DispatchAsync              bool
	Selector                   string
	ClientID                   string // since version 10
	SubscriptionName           string // set for a durable subscription
	NoLocal                    bool
	Exclusive                  bool
	Retroactive                bool
	Priority                   int8
	NetworkSubscription        bool
	OptimizedAcknowledge       bool
	NoRangeAcks                bool
}

// Type implements Command.
func (*ConsumerInfo) Type() Type { return TypeConsumerInfo }

// ProducerInfo creates a producer.
type ProducerInfo struct {
	Header
	ProducerID    ProducerID
	Destination   Destination // zero if each message names its own destination
	DispatchAsync bool
	WindowSize    int32 // if positive, the producer expects a ProducerAck for each asynchronous send
}

// Type implements Command.
func (*ProducerInfo) Type() Type { return TypeProducerInfo }

// TransactionInfo begins or ends a transaction.
type TransactionInfo struct {
	Header
	ConnectionID  ConnectionID
	TransactionID TransactionID
	Operation     TransactionOperation
}

// Type implements Command.
func (*TransactionInfo) Type() Type { return TypeTransactionInfo }

// DestinationInfo creates or deletes a destination. Inside an advisory message, it announces such a change.
type DestinationInfo struct {
	Header
	ConnectionID ConnectionID
	Destination  Destination
	Operation    DestinationOperation
	Timeout      int64
}

// Type implements Command.
func (*DestinationInfo) Type() Type { return TypeDestinationInfo }

// RemoveSubscriptionInfo deletes a durable subscription.
type RemoveSubscriptionInfo struct {
	Header
	ConnectionID     ConnectionID
	SubscriptionName string
	ClientID         string
}

// Type implements Command.
func (*RemoveSubscriptionInfo) Type() Type { return TypeRemoveSubscriptionInfo }

// KeepAliveInfo is a heartbeat. If ResponseRequired is set, the peer returns a KeepAliveInfo, not a Response.
type KeepAliveInfo struct {
	Header
}

// Type implements Command.
func (*KeepAliveInfo) Type() Type { return TypeKeepAliveInfo }

// ShutdownInfo announces that the sender is closing the connection.
type ShutdownInfo struct {
	Header
}

// Type implements Command.
func (*ShutdownInfo) Type() Type { return TypeShutdownInfo }

// RemoveInfo closes a connection, session, consumer or producer.
type RemoveInfo struct {
	Header
	ObjectID                ObjectID
	LastDeliveredSequenceID int64 // BrokerSequenceID of the last message the application saw; -1 if none, -2 if unknown
}

// Type implements Command.
func (*RemoveInfo) Type() Type { return TypeRemoveInfo }

// ControlCommand carries an administrative command as text.
type ControlCommand struct {
	Header
	Command string
}

// Type implements Command.
func (*ControlCommand) Type() Type { return TypeControlCommand }

// FlushCommand asks the peer to flush its output.
type FlushCommand struct {
	Header
}

// Type implements Command.
func (*FlushCommand) Type() Type { return TypeFlushCommand }

// ConnectionError reports the failure of a command that required no response.
type ConnectionError struct {
	Header
	Exception    Exception
	ConnectionID ConnectionID
}

// Type implements Command.
func (*ConnectionError) Type() Type { return TypeConnectionError }

// ConsumerControl changes the prefetch of a consumer. A broker can also send it to close a consumer.
type ConsumerControl struct {
	Header
	Destination Destination
	Close       bool
	ConsumerID  ConsumerID
	Prefetch    int32
	Flush       bool
	Start       bool
	Stop        bool
}

// Type implements Command.
func (*ConsumerControl) Type() Type { return TypeConsumerControl }

// ConnectionControl controls the failover transport. A reconnecting client sends it before it logs in.
type ConnectionControl struct {
	Header
	Close               bool
	Exit                bool
	FaultTolerant       bool
	Resume              bool
	Suspend             bool
	ConnectedBrokers    string
	ReconnectTo         string
	RebalanceConnection bool
}

// Type implements Command.
func (*ConnectionControl) Type() Type { return TypeConnectionControl }

// ProducerAck returns Size bytes to the window of a producer.
type ProducerAck struct {
	Header
	ProducerID ProducerID
	Size       int32
}

// Type implements Command.
func (*ProducerAck) Type() Type { return TypeProducerAck }

// MessagePull requests one message for a consumer whose prefetch is 0.
type MessagePull struct {
	Header
	ConsumerID    ConsumerID
	Destination   Destination
	Timeout       int64 // milliseconds; 0 waits indefinitely, and -1 does not wait
	CorrelationID string
	MessageID     MessageID
}

// Type implements Command.
func (*MessagePull) Type() Type { return TypeMessagePull }

// MessageDispatch delivers a message to a consumer.
type MessageDispatch struct {
	Header
	ConsumerID        ConsumerID
	Destination       Destination
	Message           *Message // nil ends a browse, or a pull that found no message
	RedeliveryCounter int32
}

// Type implements Command.
func (*MessageDispatch) Type() Type { return TypeMessageDispatch }

// MessageAck acknowledges the messages from FirstMessageID to LastMessageID, in dispatch order.
type MessageAck struct {
	Header
	Destination    Destination
	TransactionID  TransactionID
	ConsumerID     ConsumerID
	AckType        AckType
	FirstMessageID MessageID // may be zero
	LastMessageID  MessageID
	MessageCount   int32
	PoisonCause    Exception
}

// Type implements Command.
func (*MessageAck) Type() Type { return TypeMessageAck }

// Message is a JMS message.
//
// After [Reader.Read], Content and Properties point into the Reader's buffer. They are valid until the next Read.
type Message struct {
	Header
	Kind                  Type // TypeMessage to TypeBlobMessage; 0 is written as TypeMessage
	ProducerID            ProducerID
	Destination           Destination
	TransactionID         TransactionID
	OriginalDestination   Destination
	MessageID             MessageID
	GroupID               string
	GroupSequence         int32
	CorrelationID         string
	Persistent            bool
	Expiration            int64 // Unix milliseconds; 0 means never
	Priority              int8
	ReplyTo               Destination
	Timestamp             int64 // Unix milliseconds
	JMSType               string
	Content               []byte  // nil for a null body; see [DecodeText] for TypeTextMessage
	Properties            []byte  // nil or an encoded Map; see [DecodeMap]
	DataStructure         Command // the subject of an advisory; see codec.dataStructure for the types
	TargetConsumerID      ConsumerID
	Compressed            bool // Content is compressed with zlib
	BareText              bool // Content lacks the length of the text, which encoding adds; never set by decoding
	RedeliveryCounter     int32
	UserID                string
	Droppable             bool
	BrokerInTime          int64
	BrokerOutTime         int64
	GroupFirstForConsumer bool // since version 10
}

// Type implements Command.
func (m *Message) Type() Type { return max(m.Kind, TypeMessage) }

// Response reports that a command succeeded.
type Response struct {
	Header
	CorrelationID int32 // CommandID of the command
}

// Type implements Command.
func (*Response) Type() Type { return TypeResponse }

// EmptyArrayResponse is a DataArrayResponse without elements. It is the result of an XA recovery scan.
type EmptyArrayResponse struct {
	Header
	CorrelationID int32 // CommandID of the command
}

// Type implements Command.
func (*EmptyArrayResponse) Type() Type { return TypeDataArrayResponse }

// ExceptionResponse reports that a command failed.
type ExceptionResponse struct {
	Header
	CorrelationID int32 // CommandID of the command
	Exception     Exception
}

// Type implements Command.
func (*ExceptionResponse) Type() Type { return TypeExceptionResponse }
