package wire

import (
	"bytes"
	"math"
)

// Descriptor is the numeric descriptor of a described type.
type Descriptor uint64

// Performatives (part 2, section 2.7).
const (
	TypeOpen Descriptor = 0x10 + iota
	TypeBegin
	TypeAttach
	TypeFlow
	TypeTransfer
	TypeDisposition
	TypeDetach
	TypeEnd
	TypeClose
)

// Delivery states and termini (part 3, sections 3.4 and 3.5).
const (
	TypeReceived Descriptor = 0x23 + iota
	TypeAccepted
	TypeRejected
	TypeReleased
	TypeModified
	TypeSource
	TypeTarget
)

// Transactions (part 4, section 4.5).
const (
	TypeCoordinator Descriptor = 0x30 + iota
	TypeDeclare
	TypeDischarge
	TypeDeclared
	TypeTransactionalState
)

// SASL frames (part 5, section 5.3.3).
const (
	TypeSASLMechanisms Descriptor = 0x40 + iota
	TypeSASLInit
	TypeSASLChallenge
	TypeSASLResponse
	TypeSASLOutcome
)

// Sections of a message, in their order (part 3, section 3.2).
const (
	TypeHeader Descriptor = 0x70 + iota
	TypeDeliveryAnnotations
	TypeMessageAnnotations
	TypeProperties
	TypeApplicationProperties
	TypeData
	TypeSequence
	TypeValue
	TypeFooter
)

// Other descriptors.
const (
	TypeError          Descriptor = 0x1d
	TypeDeleteOnClose  Descriptor = 0x2b
	TypeNoLocalFilter  Descriptor = 0x468c00000003 // from the Apache filter registry
	TypeSelectorFilter Descriptor = 0x468c00000004
	Unknown            Descriptor = math.MaxUint64
)

// descriptorNamed returns the number of a symbolic descriptor.
func descriptorNamed(name []byte) Descriptor {
	switch string(name) {
	case "apache.org:no-local-filter:list":
		return TypeNoLocalFilter
	case "apache.org:selector-filter:string":
		return TypeSelectorFilter
	}
	name, ok := bytes.CutPrefix(name, []byte("amqp:"))
	name, _, _ = bytes.Cut(name, []byte(":")) // the rest names the encoding, as in amqp:open:list
	for d, known := range [...]string{
		TypeOpen: "open", "begin", "attach", "flow", "transfer", "disposition", "detach", "end", "close",
		TypeError:    "error",
		TypeReceived: "received", "accepted", "rejected", "released", "modified", "source", "target",
		TypeDeleteOnClose: "delete-on-close",
		TypeCoordinator:   "coordinator", "declare", "discharge", "declared", "transactional-state",
		TypeSASLMechanisms: "sasl-mechanisms", "sasl-init", "sasl-challenge", "sasl-response", "sasl-outcome",
		TypeHeader: "header", "delivery-annotations", "message-annotations", "properties", "application-properties",
		"data", "amqp-sequence", "amqp-value", "footer",
	} {
		if ok && known != "" && known == string(name) {
			return Descriptor(d)
		}
	}
	return Unknown
}
