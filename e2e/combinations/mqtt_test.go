package combinations

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"net"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/mqtt"
	"github.com/leasemq/broker/internal/testing/mqtttest"
)

func mqttDriver() *driver {
	const absent, session = "not part of MQTT", "a session delivers in order and cannot reject messages"
	return &driver{
		name:          "MQTT",
		plugin:        func() frontendtest.Plugin { return mqtt.New() },
		homeShardOnly: true,
		connect: func(conn net.Conn, clientID string) (client, error) {
			return &mqttClient{conn: conn, clientID: clientID}, nil
		},
		traits: traits{resends: true},
		cannotSend: map[features]string{
			priority: absent, groups: absent, delay: absent, transactions: absent, temporary: absent, schedules: absent,
			fifo | durable: "the topic is the group",
		},
		cannotReceive: map[features]string{
			selectors: absent, exclusive: absent, consumerPriority: absent, prefetch0: absent, transactions: absent, temporary: absent,
			durable | fifo: session, durable | priority: session, durable | redelivery: session, durable | deadLetters: session,
		},
	}
}

// mqttClient speaks MQTT 5 with QoS 1. It sends CONNECT with its first send or subscription, which decides the options.
type mqttClient struct {
	conn      net.Conn
	clientID  string
	responses responses // nil before CONNECT
}

func (c *mqttClient) write(format string, args ...any) error {
	b, err := mqtttest.Encode(fmt.Sprintf(format, args...), new(byte(5)))
	if err == nil {
		_, err = c.conn.Write(b)
	}
	return err
}

func (c *mqttClient) connect(options string, deliver func(delivery)) error {
	if c.responses != nil {
		return nil
	}
	c.responses = newResponses()
	go func() { c.responses <- c.read(deliver) }()
	return c.responses.await(c.write("CONNECT v=5 id=%s %s", c.clientID, options))
}

func (c *mqttClient) read(deliver func(delivery)) error {
	for in := bufio.NewReaderSize(c.conn, 256); ; {
		head, _ := in.ReadByte() // an error repeats in the next read
		n, _, err := packets.DecodeLength(in)
		body, pk := make([]byte, n), packets.Packet{ProtocolVersion: 5}
		if _, readErr := io.ReadFull(in, body); err != nil || readErr != nil {
			return cmp.Or(err, readErr)
		}
		err = pk.FixedHeader.Decode(head)
		pk.FixedHeader.Remaining = n
		switch pk.FixedHeader.Type {
		case packets.Publish:
			if err = pk.PublishDecode(body); err == nil {
				deliver(delivery{id: string(pk.Payload), settle: func(ack bool) error {
					return c.write("PUBACK %d %s", pk.PacketID, map[bool]string{false: "0x80"}[ack])
				}})
				continue
			}
		case packets.Connack:
			err = pk.ConnackDecode(body)
		case packets.Puback:
			if n > 2 {
				pk.ReasonCode = body[2]
			}
		case packets.Suback:
			pk.ReasonCode = body[n-1]
		default:
			return fmt.Errorf("unexpected packet %x %x", head, body)
		}
		if err == nil && pk.ReasonCode >= 0x80 {
			err = &refusal{reason: fmt.Sprintf("Reason code 0x%02X", pk.ReasonCode)}
		}
		c.responses <- err
	}
}

func mqttName(d destination) string { return cmp.Or(d.topic, "$queue/"+d.name) }

func (c *mqttClient) send(to destination, m message) error {
	if err := c.connect("clean", nil); err != nil {
		return err
	}
	return c.responses.await(c.write("PUBLISH %s qos=1 id=1 p=%s expiry=%d user=color:%s", mqttName(to), m.body(), int(m.ttl.Seconds()), m.color))
}

func (c *mqttClient) subscribe(from destination, o options, deliver func(delivery)) error {
	session := "clean"
	if from.topic != "" {
		session = "expiry=3600"
	}
	if err := c.connect(fmt.Sprintf("rm=%d %s", o.prefetch, session), deliver); err != nil {
		return err
	}
	return c.responses.await(c.write("SUBSCRIBE 1 %s:qos=1", mqttName(from)))
}

func (c *mqttClient) close() error { return cmp.Or(c.write("DISCONNECT"), c.conn.Close()) }
