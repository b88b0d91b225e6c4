// Package cluster tests three-node clusters under faults. The mixed-protocol workload also runs standalone.
package cluster

import (
	"os"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }
