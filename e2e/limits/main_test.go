// Package limits tests the broker with malformed input, slow clients and many connections.
package limits

import (
	"os"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }
