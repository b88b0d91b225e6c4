package wire

import "github.com/mochi-mqtt/server/v2/packets"

// BridgeProperty names the user property with which two LeaseMQ brokers communicate:
//   - In CONNECT, the value BridgeVersion says that the client is a bridge that understands labels and the carried form.
//   - In the CONNACK to such a client, the value is a message.Trust.
//   - In a PUBLISH on such a connection, it holds the message's label. It must be the first user property, so that a later
//     one of the same name is ordinary data.
const BridgeProperty = "leasemq-bridge"

// BridgeVersion is the value of BridgeProperty in CONNECT.
const BridgeVersion = "carry-1"

// SessionFullProperty names a user property in the CONNACK to a bridge. It says that the resumed session is full, and may
// have dropped messages.
const SessionFullProperty = "leasemq-session-full"

// ReplayFilter is the filter of an UNSUBSCRIBE with which a bridge asks whether retained messages have yet to be sent to it.
// The reason code is Success if so, and otherwise No Subscription Existed.
const ReplayFilter = "$leasemq/replay"

// CutLabel removes the first user property if it is BridgeProperty, and returns its value.
func (p *Publish) CutLabel() string {
	s := scanner{packetType: packets.Publish, all: p.users}
	if !s.next() || string(s.value) != BridgeProperty {
		return ""
	}
	p.users = p.users[s.pos:]
	p.Users--
	return string(s.second)
}
