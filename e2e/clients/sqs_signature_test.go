package clients

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// startWithAccessKey starts a node that accepts only the test clients' access key.
func startWithAccessKey(t *testing.T, args ...string) *harness.Node {
	t.Helper()
	return startBroker(t, append(args, accessKeyFlag(t))...)
}

// accessKeyFlag returns the argument that configures the test clients' access key.
func accessKeyFlag(t *testing.T) string {
	t.Helper()
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("test\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return "--set=sqs.access_keys=[{id: test, secret_file: " + secret + "}]"
}

// TestSignedOldBoto3 tests signature verification for requests in the SQS Query protocol.
func TestSignedOldBoto3(t *testing.T) {
	tier.AcrossShards(t)
	tier.Integration(t)
	python := harness.Program(t, "LEASEMQ_PYTHON_OLD", "/usr/bin/python3")
	harness.NeedModule(t, python, "boto3")
	harness.RunScript(t, startWithAccessKey(t), python, filepath.Join("testdata", "python", "signed.py"))
}

// TestSignedNewBoto3 tests signature verification of JSON requests.
func TestSignedNewBoto3(t *testing.T) {
	tier.AcrossShards(t)
	tier.Integration(t)
	python := harness.Program(t, "LEASEMQ_PYTHON_NEW", filepath.Join("..", "..", ".cache", "venv", "bin", "python"))
	harness.NeedModule(t, python, "boto3")
	harness.RunScript(t, startWithAccessKey(t), python, filepath.Join("testdata", "python", "signed.py"))
}

// TestSignedOldCelery tests signature verification with Celery. Some of its requests are signed by boto3, and others by
// kombu, Celery's messaging library.
func TestSignedOldCelery(t *testing.T) {
	tier.AcrossShards(t)
	tier.Slow(t)
	t.Parallel()
	runCelery(t, startWithAccessKey(t), oldCelery(t), "predefined")
}

// TestSignedNewCelery repeats TestSignedOldCelery with a Celery version that uses the JSON protocol.
func TestSignedNewCelery(t *testing.T) {
	tier.AcrossShards(t)
	tier.Slow(t)
	t.Parallel()
	runCelery(t, startWithAccessKey(t), newCelery(t), "predefined")
}

// TestSignedJavaScriptSDK tests signature verification with @aws-sdk/client-sqs.
func TestSignedJavaScriptSDK(t *testing.T) {
	tier.AcrossShards(t)
	tier.Integration(t)
	javascript := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "@aws-sdk/client-sqs")
	harness.RunScript(t, startWithAccessKey(t), javascript, filepath.Join("testdata", "js", "client_sqs.mjs"))
}

// TestSignedCommandLine tests signature verification with the AWS CLI.
func TestSignedCommandLine(t *testing.T) {
	tier.AcrossShards(t)
	tier.Integration(t)
	binary := harness.Program(t, "LEASEMQ_AWS", filepath.Join("..", "..", ".cache", "venv", "bin", "aws"))
	c := &awsCLI{t: t, binary: binary, n: startWithAccessKey(t)}
	c.run(nil, "create-queue", "--queue-name", "orders")
	c.run(nil, "list-queues", "--region", "eu-west-3")
	if _, stderr, err := c.try("list-queues", "--no-sign-request"); err == nil || !strings.Contains(string(stderr), "AccessDenied") {
		t.Errorf("unsigned request returned %v, want AccessDenied; stderr: %s", err, stderr)
	}
}
