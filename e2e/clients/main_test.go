// Package clients tests the broker with unmodified third-party clients and a browser.
package clients

import (
	"os"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }
