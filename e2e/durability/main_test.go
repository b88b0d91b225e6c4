// Package durability tests a standalone broker through crashes, power cuts, shutdowns and full disks.
package durability

import (
	"os"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }
