// Command broker runs a LeaseMQ node and administers running ones.
package main

import (
	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli"
)

func main() { cli.Main(broker.Standard()...) }
