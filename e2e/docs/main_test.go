// Package docs tests the examples in the documentation.
package docs

import (
	"os"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }
