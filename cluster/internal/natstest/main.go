// Package natstest provides the TestMain of packages whose tests run embedded NATS servers.
package natstest

import (
	"testing"
	"time"
	_ "unsafe" // for go:linkname

	"go.uber.org/goleak"
)

// NATS elections take 4 to 9 s and are not configurable, so the tests shorten them through these variables.
//
//go:linkname MinElectionTimeout github.com/nats-io/nats-server/v2/server.minElectionTimeout
var MinElectionTimeout time.Duration

//go:linkname MaxElectionTimeout github.com/nats-io/nats-server/v2/server.maxElectionTimeout
var MaxElectionTimeout time.Duration

//go:linkname HeartbeatInterval github.com/nats-io/nats-server/v2/server.hbInterval
var HeartbeatInterval time.Duration

// Main runs the tests with short elections and exits. It fails if the tests leak a goroutine.
func Main(m *testing.M) {
	MinElectionTimeout = 500 * time.Millisecond
	MaxElectionTimeout = time.Second
	HeartbeatInterval = 100 * time.Millisecond
	goleak.VerifyTestMain(m)
}
