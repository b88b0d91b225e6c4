// Package durability tests a standalone broker through crashes, shutdowns and full disks.
package durability

import (
	"os"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }
