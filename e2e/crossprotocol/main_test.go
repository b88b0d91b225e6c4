// Package crossprotocol tests messages that are sent over one protocol and received over another.
package crossprotocol

import (
	"os"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }
