package amqp

import (
	"net"
	"strconv"

	"github.com/leasemq/broker/frontends/amqp/wire"
)

// failoverServers returns the value of the connection property failover-server-list. It returns nil unless this broker
// advertises its address and knows another, because Qpid JMS replaces its own list with this one.
func (c *conn) failoverServers() wire.Value {
	if !c.server.updateClients {
		return nil
	}
	audience := c.Audience()
	scheme := "amqp"
	if audience.TLS {
		scheme = "amqps"
	}
	brokers := c.server.Brokers(audience)
	if len(brokers) < 2 {
		return nil
	}
	list, start := wire.BeginCompound(nil, wire.CodeList)
	for _, b := range brokers {
		host, port, _ := net.SplitHostPort(b.Address) // the node has built the address
		number, _ := strconv.ParseUint(port, 10, 16)
		list = append(list, wire.Map(
			wire.Symbol("scheme"), wire.AppendBytes(nil, wire.CodeString, scheme),
			wire.Symbol("network-host"), wire.AppendBytes(nil, wire.CodeString, host),
			wire.Symbol("hostname"), wire.AppendBytes(nil, wire.CodeString, host),
			wire.Symbol("port"), wire.AppendNumber(nil, wire.CodeInt, number),
		)...)
	}
	return wire.EndCompound(list, start, len(brokers))
}
