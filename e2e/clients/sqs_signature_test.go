package clients

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// startGuarded starts a node that knows the access key of clientEnv, and takes
// no other.
func startGuarded(t *testing.T) *harness.Node {
	t.Helper()
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("test\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return harness.StartNode(t, "--memory", "--set", "sqs.access_keys=[{id: test, secret_file: "+secret+"}]")
}

// TestSignedOldBoto3 has signatures of Query requests checked.
func TestSignedOldBoto3(t *testing.T) {
	python := harness.Program(t, "LEASEMQ_PYTHON_OLD", "/usr/bin/python3")
	harness.NeedModule(t, python, "boto3")
	harness.RunScript(t, startGuarded(t), python, filepath.Join("testdata", "python", "signed.py"))
}

// TestSignedNewBoto3 has signatures of JSON requests checked.
func TestSignedNewBoto3(t *testing.T) {
	python := harness.Program(t, "LEASEMQ_PYTHON_NEW", filepath.Join("..", "..", ".cache", "venv", "bin", "python"))
	harness.NeedModule(t, python, "boto3")
	harness.RunScript(t, startGuarded(t), python, filepath.Join("testdata", "python", "signed.py"))
}

// TestSignedOldCelery has the signatures of Celery checked: those of boto3, and
// those that kombu makes itself.
func TestSignedOldCelery(t *testing.T) {
	t.Parallel()
	runCelery(t, startGuarded(t), oldCelery(t), "predefined")
}

// TestSignedNewCelery does so for one that speaks JSON.
func TestSignedNewCelery(t *testing.T) {
	t.Parallel()
	runCelery(t, startGuarded(t), newCelery(t), "predefined")
}

// TestSignedJavaScriptSDK has the signatures of @aws-sdk/client-sqs checked.
func TestSignedJavaScriptSDK(t *testing.T) {
	javascript := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "@aws-sdk/client-sqs")
	harness.RunScript(t, startGuarded(t), javascript, filepath.Join("testdata", "js", "client_sqs.mjs"))
}

// TestSignedCommandLine has the signatures of the AWS CLI checked.
func TestSignedCommandLine(t *testing.T) {
	binary := harness.Program(t, "LEASEMQ_AWS", filepath.Join("..", "..", ".cache", "venv", "bin", "aws"))
	c := &awsCLI{t: t, binary: binary, n: startGuarded(t)}
	c.run(nil, "create-queue", "--queue-name", "orders")
	c.run(nil, "list-queues", "--region", "eu-west-3")
	if _, stderr, err := c.try("list-queues", "--no-sign-request"); err == nil || !strings.Contains(string(stderr), "AccessDenied") {
		t.Errorf("without a signature: %v, %s", err, stderr)
	}
}
