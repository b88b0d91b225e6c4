// Package deploy checks the files under deploy/ and the release artifacts with the tools that users run on them.
// The script .ci/deploy installs those tools and runs the tests.
package deploy

import (
	"fmt"
	"os"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// root is the repository root, relative to this package.
const root = "../.."

func TestMain(m *testing.M) {
	if os.Getenv("LEASEMQ_CONFORMANCE") != "1" {
		fmt.Println("skipping the deployment tests: run .ci/deploy, or set LEASEMQ_CONFORMANCE=1")
		return
	}
	os.Exit(harness.Main(m))
}
