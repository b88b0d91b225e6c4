package wire

// Error is the error of a detach, end, close or rejection (part 2, section 2.8.14). The zero value means no error.
type Error struct {
	Condition, Description string
	Info                   Value // a map, or null
}

// Error conditions (part 2, sections 2.8.15 to 2.8.18, and part 4, section 4.5.8).
const (
	InternalError         = "amqp:internal-error"
	NotFound              = "amqp:not-found"
	UnauthorizedAccess    = "amqp:unauthorized-access"
	DecodeError           = "amqp:decode-error"
	ResourceLimitExceeded = "amqp:resource-limit-exceeded"
	NotAllowed            = "amqp:not-allowed"
	InvalidField          = "amqp:invalid-field"
	NotImplemented        = "amqp:not-implemented"
	ResourceLocked        = "amqp:resource-locked"
	PreconditionFailed    = "amqp:precondition-failed"
	ResourceDeleted       = "amqp:resource-deleted"
	IllegalState          = "amqp:illegal-state"
	FrameSizeTooSmall     = "amqp:frame-size-too-small"
	ConnectionForced      = "amqp:connection:forced"
	FramingError          = "amqp:connection:framing-error"
	HandleInUse           = "amqp:session:handle-in-use"
	UnattachedHandle      = "amqp:session:unattached-handle"
	TransferLimitExceeded = "amqp:link:transfer-limit-exceeded"
	MessageSizeExceeded   = "amqp:link:message-size-exceeded"
	UnknownTransaction    = "amqp:transaction:unknown-id"
	TransactionRollback   = "amqp:transaction:rollback"
)

// Error returns the condition and the description.
func (e *Error) Error() string { return e.Condition + ": " + e.Description }

func (e *Error) code(c *coder) {
	var d Descriptor
	if e.Condition != "" {
		d = TypeError
	}
	c.nested(&d, func(c *coder) {
		if d != TypeError {
			c.unexpected(d)
		}
		c.must().text(CodeSymbol, &e.Condition)
		c.text(CodeString, &e.Description)
		c.value(&e.Info)
	})
}

// State is the state of a delivery (part 3, section 3.4). The zero value is null.
type State struct {
	// Outcome is TypeAccepted, TypeRejected, TypeReleased, TypeModified, TypeDeclared or TypeReceived, or 0 for none.
	Outcome Descriptor
	// Transaction is the ID that TypeDeclared returns. With any other outcome, it makes the state a transactional state
	// (part 4, section 4.5.6). It is nil outside a transaction.
	Transaction           []byte
	Error                 Error // of TypeRejected
	Failed, Undeliverable bool  // of TypeModified
}

func (s *State) code(c *coder) {
	d := s.Outcome
	if s.Transaction != nil && d != TypeDeclared {
		d = TypeTransactionalState
	}
	c.nested(&d, func(c *coder) {
		if d != TypeTransactionalState {
			s.Outcome = d
			s.outcomeFields(c)
			return
		}
		c.must().binary(&s.Transaction)
		c.nested(&s.Outcome, s.outcomeFields)
	})
}

func (s *State) outcomeFields(c *coder) {
	switch s.Outcome {
	case TypeAccepted, TypeReleased, TypeReceived:
	case TypeRejected:
		s.Error.code(c)
	case TypeModified:
		c.bool(&s.Failed)
		c.bool(&s.Undeliverable)
	case TypeDeclared:
		c.must().binary(&s.Transaction)
	default:
		c.unexpected(s.Outcome)
	}
}

// Terminus is a link's source or target (part 3, sections 3.5.3 and 3.5.4), or a transaction coordinator (part 4, section
// 4.5.1). The zero value is null.
type Terminus struct {
	Type           Descriptor // TypeSource, TypeTarget or TypeCoordinator
	Address        string
	Durable        uint32 // 0 for none, 1 for the configuration, 2 for the unsettled state too
	ExpiryPolicy   string
	Timeout        uint32 // in seconds
	Dynamic        bool
	NodeProperties Value // a map, or null
	Capabilities   []string

	// Only a source has these fields.
	DistributionMode string
	Filter           Value // a map, or null
	DefaultOutcome   State
	Outcomes         []string
}

func (t *Terminus) code(c *coder, want Descriptor) {
	c.nested(&t.Type, func(c *coder) {
		if t.Type == TypeCoordinator && want == TypeTarget {
			c.symbols(&t.Capabilities)
			return
		}
		if t.Type != want {
			c.unexpected(t.Type)
		}
		c.text(CodeString, &t.Address)
		c.uint(&t.Durable)
		c.text(CodeSymbol, &t.ExpiryPolicy)
		c.uint(&t.Timeout)
		c.bool(&t.Dynamic)
		c.value(&t.NodeProperties)
		if want == TypeSource {
			c.text(CodeSymbol, &t.DistributionMode)
			c.value(&t.Filter)
			t.DefaultOutcome.code(c)
			c.symbols(&t.Outcomes)
		}
		c.symbols(&t.Capabilities)
	})
}

// Body is the body of a frame: a pointer to one of the following types. After decoding, its byte slices and Values point
// into the frame, whereas its strings are copies.
type Body interface {
	Type() Descriptor
	fields(*coder)
}

// Open starts a connection (part 2, section 2.7.1).
type Open struct {
	ContainerID, Hostname    string
	MaxFrameSize, ChannelMax Optional
	IdleTimeout              uint32 // in milliseconds; 0 for none
	Offered, Desired         []string
	Properties               Value
}

func (o *Open) fields(c *coder) {
	c.must().text(CodeString, &o.ContainerID)
	c.text(CodeString, &o.Hostname)
	c.optional(CodeUint, &o.MaxFrameSize)
	c.optional(CodeUshort, &o.ChannelMax)
	c.uint(&o.IdleTimeout)
	c.skip(2) // locales
	c.symbols(&o.Offered)
	c.symbols(&o.Desired)
	c.value(&o.Properties)
}

// Window is the flow state of a session (part 2, section 2.5.6), counted in transfer frames.
type Window struct{ NextOutgoingID, Incoming, Outgoing uint32 }

// Remaining returns what is left of a window or credit that started when a counter was at from, now that it is at now. The
// counter can wrap around.
func Remaining(allowance, from, now uint32) uint32 { return allowance - min(now-from, allowance) }

// Begin starts a session (part 2, section 2.7.2).
type Begin struct {
	RemoteChannel Optional
	Window
	HandleMax Optional
}

func (b *Begin) fields(c *coder) {
	c.optional(CodeUshort, &b.RemoteChannel)
	c.must().uint(&b.NextOutgoingID)
	c.must().uint(&b.Incoming)
	c.must().uint(&b.Outgoing)
	c.optional(CodeUint, &b.HandleMax)
}

// Values of Attach.SenderMode. Null means ModeMixed.
const (
	ModeUnsettled = 0
	ModeSettled   = 1
	ModeMixed     = 2
)

// Attach starts a link (part 2, section 2.7.3).
type Attach struct {
	Name                     string
	Handle                   uint32
	Receiver                 bool // the role of the frame's sender
	SenderMode, ReceiverMode Optional
	Source, Target           Terminus
	Unsettled                Value // a map, or null
	InitialDeliveryCount     Optional
	MaxMessageSize           uint64 // in bytes; 0 for no limit
	Offered, Desired         []string
	Properties               Value
}

func (a *Attach) fields(c *coder) {
	c.must().text(CodeString, &a.Name)
	c.must().uint(&a.Handle)
	c.must().bool(&a.Receiver)
	c.optional(CodeUbyte, &a.SenderMode)
	c.optional(CodeUbyte, &a.ReceiverMode)
	a.Source.code(c, TypeSource)
	a.Target.code(c, TypeTarget)
	c.value(&a.Unsettled)
	c.skip(1) // incomplete-unsettled
	c.optional(CodeUint, &a.InitialDeliveryCount)
	number(c, CodeUlong, &a.MaxMessageSize)
	c.symbols(&a.Offered)
	c.symbols(&a.Desired)
	c.value(&a.Properties)
}

// Flow updates the flow state of a session and, if Handle is set, of a link (part 2, section 2.7.4).
type Flow struct {
	NextIncomingID Optional
	Window
	Handle, DeliveryCount, Credit Optional
	Drain, Echo                   bool
	Properties                    Value
}

func (f *Flow) fields(c *coder) {
	c.optional(CodeUint, &f.NextIncomingID)
	c.must().uint(&f.Incoming)
	c.must().uint(&f.NextOutgoingID)
	c.must().uint(&f.Outgoing)
	c.optional(CodeUint, &f.Handle)
	c.optional(CodeUint, &f.DeliveryCount)
	c.optional(CodeUint, &f.Credit)
	c.skip(1) // available
	c.bool(&f.Drain)
	c.bool(&f.Echo)
	c.value(&f.Properties)
}

// Transfer carries a message or a part of one (part 2, section 2.7.5). Only the first part needs ID, Tag and Format.
type Transfer struct {
	Handle          uint32
	ID              Optional
	Tag             []byte
	Format          Optional
	Settled, More   bool
	State           State
	Resume, Aborted bool
}

func (t *Transfer) fields(c *coder) {
	c.must().uint(&t.Handle)
	c.optional(CodeUint, &t.ID)
	c.binary(&t.Tag)
	c.optional(CodeUint, &t.Format)
	c.bool(&t.Settled)
	c.bool(&t.More)
	c.skip(1) // rcv-settle-mode
	t.State.code(c)
	c.bool(&t.Resume)
	c.bool(&t.Aborted)
}

// Disposition reports the state of the deliveries from First to Last (part 2, section 2.7.6). The range can wrap around.
type Disposition struct {
	Receiver bool // the role of the frame's sender
	First    uint32
	Last     Optional // null means First
	Settled  bool
	State    State
}

func (d *Disposition) fields(c *coder) {
	c.must().bool(&d.Receiver)
	c.must().uint(&d.First)
	c.optional(CodeUint, &d.Last)
	c.bool(&d.Settled)
	d.State.code(c)
}

// Detach suspends a link, or closes it (part 2, section 2.7.7).
type Detach struct {
	Handle uint32
	Closed bool
	Error  Error
}

func (d *Detach) fields(c *coder) {
	c.must().uint(&d.Handle)
	c.bool(&d.Closed)
	d.Error.code(c)
}

// End ends a session (part 2, section 2.7.8).
type End struct{ Error Error }

func (e *End) fields(c *coder) { e.Error.code(c) }

// Close ends a connection (part 2, section 2.7.9).
type Close struct{ Error Error }

func (e *Close) fields(c *coder) { e.Error.code(c) }

// SASLMechanisms lists a server's mechanisms (part 5, section 5.3.3.1).
type SASLMechanisms struct{ Mechanisms []string }

func (m *SASLMechanisms) fields(c *coder) { c.must().symbols(&m.Mechanisms) }

// SASLInit selects a mechanism (part 5, section 5.3.3.2).
type SASLInit struct {
	Mechanism string
	Response  []byte // nil if the client waits for a challenge
}

func (i *SASLInit) fields(c *coder) {
	c.must().text(CodeSymbol, &i.Mechanism)
	c.binary(&i.Response)
}

// SASLChallenge asks the client for a SASLResponse (part 5, section 5.3.3.3).
type SASLChallenge struct{ Challenge []byte }

func (s *SASLChallenge) fields(c *coder) { c.must().binary(&s.Challenge) }

// SASLResponse responds to a SASLChallenge (part 5, section 5.3.3.4).
type SASLResponse struct{ Response []byte }

func (s *SASLResponse) fields(c *coder) { c.must().binary(&s.Response) }

// Values of SASLOutcome.Code.
const (
	SASLOK        = 0
	SASLRefused   = 1
	SASLTemporary = 4 // a transient error of the server
)

// SASLOutcome ends the SASL exchange (part 5, section 5.3.3.5).
type SASLOutcome struct{ Code uint8 }

func (o *SASLOutcome) fields(c *coder) { number(c.must(), CodeUbyte, &o.Code) }

// Type implements [Body].
func (*Open) Type() Descriptor { return TypeOpen }

// Type implements [Body].
func (*Begin) Type() Descriptor { return TypeBegin }

// Type implements [Body].
func (*Attach) Type() Descriptor { return TypeAttach }

// Type implements [Body].
func (*Flow) Type() Descriptor { return TypeFlow }

// Type implements [Body].
func (*Transfer) Type() Descriptor { return TypeTransfer }

// Type implements [Body].
func (*Disposition) Type() Descriptor { return TypeDisposition }

// Type implements [Body].
func (*Detach) Type() Descriptor { return TypeDetach }

// Type implements [Body].
func (*End) Type() Descriptor { return TypeEnd }

// Type implements [Body].
func (*Close) Type() Descriptor { return TypeClose }

// Type implements [Body].
func (*SASLMechanisms) Type() Descriptor { return TypeSASLMechanisms }

// Type implements [Body].
func (*SASLInit) Type() Descriptor { return TypeSASLInit }

// Type implements [Body].
func (*SASLChallenge) Type() Descriptor { return TypeSASLChallenge }

// Type implements [Body].
func (*SASLResponse) Type() Descriptor { return TypeSASLResponse }

// Type implements [Body].
func (*SASLOutcome) Type() Descriptor { return TypeSASLOutcome }
