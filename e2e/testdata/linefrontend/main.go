// Command linefrontend is the broker with one additional protocol, which is simple enough to use with nc:
//
//	LOGIN user password   OK
//	PUB queue "body"      OK message-id
//	GET queue 10s         MSG handle redelivered "body", or EMPTY after the given wait
//	ACK queue handle      OK
//
// Bodies are Go string literals. Any command can fail with ERR and a reason.
package main

import (
	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli"
)

func main() { cli.Main(append(broker.Standard(), New())...) }
