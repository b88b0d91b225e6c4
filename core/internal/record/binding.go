package record

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

// BindingPrefix starts the name of every binding record. A binding is stored under a name such as
// "binding/006/orders/eu/#", for queue "orders" and filter "eu/#". The number is the length of the queue name in
// hexadecimal. It shows where the filter begins.
const BindingPrefix = "binding/"

const bindingVersion = 1

// BindingName returns the name of a binding's record. With an empty filter, the result is the prefix of the names of
// all the queue's bindings.
func BindingName(queue, filter string) string {
	return fmt.Sprintf("%s%03x/%s/%s", BindingPrefix, len(queue), queue, filter)
}

// Binding is the stored form of a core.Binding, which documents the options.
type Binding struct {
	Queue, Filter     string     // stored in the record's name
	QueueID           change.QID // permanent ID of the bound queue
	Origin            message.Origin
	QoS, Accept       uint8
	NoLocal, Selector string
	Data              []byte
	// Users lists the clients that created the binding. It is nil if the ACL does not restrict the binding.
	Users []access.User
}

// Append encodes the version, QueueID (uvarint), Origin, QoS and Accept, followed by length-prefixed NoLocal, Data and
// Selector. The users fill the rest of the record.
func (b *Binding) Append(v []byte) []byte {
	v = binary.AppendUvarint(append(v, bindingVersion), uint64(b.QueueID))
	v = append(v, byte(b.Origin), b.QoS, b.Accept)
	v = change.AppendString(v, b.NoLocal)
	v = change.AppendBytes(v, b.Data)
	v = change.AppendString(v, b.Selector)
	for _, u := range b.Users {
		v = u.Append(v)
	}
	return v
}

// DecodeBinding decodes a binding from its record name and value. The error wraps change.ErrCorrupt.
func DecodeBinding(name string, v []byte) (Binding, error) {
	r := change.Reader{Rest: v}
	version := r.Byte()
	b := Binding{QueueID: change.QID(r.Uvarint()), Origin: message.Origin(r.Byte()), QoS: r.Byte(), Accept: r.Byte()}
	b.NoLocal = string(r.Bytes())
	b.Data = slices.Clone(r.Bytes())
	b.Selector = string(r.Bytes())
	for len(r.Rest) > 0 && !r.Failed {
		b.Users = append(b.Users, access.ReadUser(&r))
	}
	length, rest, _ := strings.Cut(strings.TrimPrefix(name, BindingPrefix), "/")
	n, err := strconv.ParseUint(length, 16, 16)
	if r.Failed || version != bindingVersion || err != nil || n >= uint64(len(rest)) || rest[n] != '/' {
		return Binding{}, fmt.Errorf("decode binding record %q: %w", name, change.ErrCorrupt)
	}
	b.Queue = rest[:n]
	b.Filter = rest[n+1:]
	return b, nil
}
