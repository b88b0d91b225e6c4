// Some devices have certificates with a negative serial number, which OpenSSL accepts. go.mod has the same directive, but
// "go install ...@VERSION" and workspaces ignore that one.
//go:debug x509negativeserial=1

// Command broker runs a LeaseMQ node and administers running ones.
package main

import (
	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli"
)

func main() { cli.Main(broker.Standard()...) }
