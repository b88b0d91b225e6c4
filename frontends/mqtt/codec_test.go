package mqtt

import (
	"fmt"
	"strings"
	"testing"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/internal/testing/mqtttest"
)

func TestEncoderAliasesAndSizeLimit(t *testing.T) {
	e := newEncoder(&wire.Connect{Version: wire.V5, AliasMax: 1, MaxPacket: 12})
	for _, c := range []struct{ topic, payload, want string }{
		{"a", "1234567", ""},
		{"a", "123456", "PUBLISH a p=123456"}, // adding a topic alias would exceed the maximum packet size
		{"b", "1", "PUBLISH b p=1 alias=1"},
		{"b", "2", "PUBLISH - p=2 alias=1"},
		{"a", "3", "PUBLISH a p=3"},
	} {
		b, ok := e.appendPublish(nil, &wire.Outgoing{Topic: []byte(c.topic), Payload: []byte(c.payload)})
		if ok {
			b = append(b, c.payload...)
		}
		got, _ := mqtttest.Format(b, 5)
		equal(t, "packet", got, c.want)
		equal(t, "sent", ok, c.want != "")
	}
}

func TestEncoderSendsReasonStringOnlyIfAccepted(t *testing.T) {
	for in, want := range map[wire.Connect]string{
		{Version: wire.V5, ProblemInfo: true}:                "\x40\x09\x00\x07\x83\x05\x1f\x00\x02no",
		{Version: wire.V5, ProblemInfo: true, MaxPacket: 10}: "\x40\x03\x00\x07\x83",
		{Version: wire.V5}:                                   "\x40\x03\x00\x07\x83",
		{Version: wire.V311, ProblemInfo: true}:              "",
	} {
		e := newEncoder(&in)
		if got := e.failure(packets.Puback, 7, wire.Errorf(packets.ErrImplementationSpecificError, "no")); string(got) != want {
			t.Errorf("client with CONNECT %+v: encoded PUBACK = %x, want %x", in, got, want)
		}
		suback := string(e.suback(7, []byte{0x83}, "no"))
		equal(t, "SUBACK has a reason string", strings.Contains(suback, "no"), strings.Contains(want, "no"))
	}
}

func TestDecoderResolvesAliasesAndBoundsItsCache(t *testing.T) {
	d := newPublishDecoder("", "a", wire.V5)
	for _, alias := range []uint16{1, maxAliases + 1} {
		if _, err := d.topic(&wire.Publish{Alias: alias}); err == nil {
			t.Errorf("the decoder accepted topic alias %d, which the client never defined; want an error", alias)
		}
	}
	for i := range 3 * maxCachedTopics {
		_, err := d.topic(&wire.Publish{Topic: fmt.Append(nil, i), Alias: 1})
		must(t, err)
		topic, err := d.topic(&wire.Publish{Alias: 1})
		must(t, err)
		equal(t, "topic", topic, fmt.Sprint(i))
	}
	equal(t, "cached topics", len(d.topics), maxCachedTopics)
}
