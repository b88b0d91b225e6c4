package amqp

import (
	"errors"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

func TestAddressNamesOneDestination(t *testing.T) {
	const refused = ""
	for _, c := range []struct {
		product, template, name string
		topic                   bool
		want                    string
	}{
		{"ActiveMQ", "", "jobs.a/b c", false, "jobs.a/b c"},
		{"ActiveMQ", "a,b", "x?", false, "a,b"},
		{"ActiveMQ", "{name},audit", "a", false, "a,audit"},
		{"ActiveMQ", "", "a,b", false, refused},
		{"ActiveMQ", "", "a?", false, refused},
		{"ActiveMQ", "", "a.>", false, refused},
		{"ActiveMQ", "", "a ", false, refused},
		{"ActiveMQ", "", "topic://a", false, refused},
		{"ActiveMQ", "", "ID:a", false, refused},
		{"ActiveMQ", "", "a/b.c,d/*", true, "topic://a.b%2Ec%2Cd.%2A"},
		{"ActiveMQ", "", "queue:%2F%2Fa", true, refused},
		{"apache-activemq-artemis", "", "a::b", false, refused},
		{"apache-activemq-artemis", "site:{name}", ":b", false, refused},
		{"apache-activemq-artemis", "", "a/%23", true, refused},
		{"RabbitMQ", "/queues/{name}", "a/b,c?", false, "/queues/a%2Fb%2Cc%3F"},
		{"RabbitMQ", "", "/exchanges/a", false, "/queues/%2Fexchanges%2Fa"},
		{"RabbitMQ", "/exchange/{name}", "a/key", false, refused},
		{"RabbitMQ", "/exchanges/amq.topic/{name}", strings.Repeat("x", 256), true, refused},
		{"LeaseMQ", "queue://eu.{name}?consumer.exclusive=true", "a,b", false, "/queues/eu.a%2Cb?consumer.exclusive=true"},
		{"LeaseMQ", "topic://{name}", "a,queue://b", false, "/exchanges/amq.topic/a%2Cqueue:%2F%2Fb"},
		{"LeaseMQ", "{name},audit", "a?", false, refused},
	} {
		got, err := (&conn{peer: convert.PeerOf(c.product)}).Address(c.template, c.name, c.topic)
		if got != c.want || errors.Is(err, driver.ErrPoison) != (c.want == refused) {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
	}
}
