// Package promise tests that, with default settings, no confirmed message disappears unnoticed.
package promise

import (
	"os"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestMain(m *testing.M) {
	// Without credentials in the environment, an SQS link would look for them elsewhere.
	os.Setenv("AWS_ACCESS_KEY_ID", "test")
	os.Setenv("AWS_SECRET_ACCESS_KEY", "test")
	os.Exit(harness.Main(m))
}
