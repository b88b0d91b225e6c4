// Package upgrade tests compatibility with data written by earlier revisions.
package upgrade

import (
	"os"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }
