package clients

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// allowLoopback lets HTTP subscriptions call the tests' endpoints.
const allowLoopback = "--set=sns.allowed_endpoints=127.0.0.1"

// withAndWithoutAccessKey runs a test against a broker that ignores signatures, and against one that verifies them.
func withAndWithoutAccessKey(t *testing.T, test func(*testing.T, *harness.Node), args ...string) {
	if os.Getenv(entryShardVariable) == "0" {
		t.Skip("a queue can subscribe to a topic only if it has a partition on shard 0")
	}
	for name, start := range map[string]func(*testing.T, ...string) *harness.Node{"open": startBroker, "signed": startWithAccessKey} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, start(t, append([]string{allowLoopback}, args...)...))
		})
	}
}

// TestSNSBoto3 tests SNS and STS with boto3, which also repeats the requests of MassTransit and NServiceBus.
func TestSNSBoto3(t *testing.T) {
	tier.AcrossShards(t)
	tier.Slow(t)
	python := harness.Program(t, "LEASEMQ_PYTHON_NEW", filepath.Join("..", "..", ".cache", "venv", "bin", "python"))
	harness.NeedModule(t, python, "boto3")
	withAndWithoutAccessKey(t, func(t *testing.T, n *harness.Node) {
		harness.RunScript(t, n, python, filepath.Join("testdata", "python", "sns_client.py"), filepath.Base(t.Name()))
	})
}

// TestSNSJavaScriptSDK tests SNS with @aws-sdk/client-sns, and verifies the signatures that a queue and an HTTP endpoint receive.
func TestSNSJavaScriptSDK(t *testing.T) {
	tier.AcrossShards(t)
	tier.Slow(t)
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "@aws-sdk/client-sns")
	withAndWithoutAccessKey(t, func(t *testing.T, n *harness.Node) {
		harness.RunScript(t, n, node, filepath.Join("testdata", "js", "client_sns.mjs"))
	}, "--set=sns.sign_queue_envelopes=true")
}

// TestSpringCloudAWS runs a Spring Boot application that publishes to a topic, and receives from a queue and over HTTP.
// The broker restarts after the application has subscribed.
func TestSpringCloudAWS(t *testing.T) {
	tier.Slow(t)
	jars := filepath.Join("..", "..", ".cache", "jars", "spring-aws")
	if _, err := os.Stat(filepath.Join(jars, "stamp")); err != nil {
		tier.Missing(t, "Java libraries are missing (.ci/jars spring-aws downloads them): %v", err)
	}
	classes := t.TempDir()
	classpath := classes + string(os.PathListSeparator) + filepath.Join(jars, "*")
	javac := exec.CommandContext(t.Context(), harness.Program(t, "LEASEMQ_JAVAC", "javac"), "-J-XX:TieredStopAtLevel=1", "-proc:none",
		"-encoding", "UTF-8", "-cp", classpath, "-d", classes, filepath.Join("testdata", "java", "SpringCloudAWS.java"))
	if out, err := javac.CombinedOutput(); err != nil {
		t.Fatalf("javac: %v\n%s", err, out)
	}
	java := harness.Program(t, "LEASEMQ_JAVA", "java")
	for name, args := range map[string][]string{"open": {allowLoopback}, "signed": {allowLoopback, accessKeyFlag(t)}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			broker := startRestartable(t, args...)
			broker.run(t, java, "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classpath, "example.SpringCloudAWS")
		})
	}
}

// TestOpenTofu creates, changes and destroys resources with the AWS provider. No plan after an apply may show changes.
func TestOpenTofu(t *testing.T) {
	binary := os.Getenv("LEASEMQ_TOFU")
	if binary == "" {
		t.Skip("run .ci/opentofu, or set LEASEMQ_TOFU")
	}
	withAndWithoutAccessKey(t, func(t *testing.T, n *harness.Node) {
		dir, webhook := t.TempDir(), startConfirmingEndpoint(t)
		if err := os.CopyFS(dir, os.DirFS(filepath.Join("testdata", "opentofu"))); err != nil {
			t.Fatal(err)
		}
		tofu := func(args ...string) string {
			t.Helper()
			cmd := exec.CommandContext(t.Context(), binary, args...)
			cmd.Dir, cmd.Env = dir, append(harness.ClientEnv(n), "TF_CLI_ARGS=-no-color", "TF_INPUT=0", "TF_VAR_webhook="+webhook)
			out, err := cmd.CombinedOutput()
			if err != nil {
				t.Fatalf("tofu %s: %v\n%s\nbroker: %s", strings.Join(args, " "), err, out, n.Log)
			}
			return string(out)
		}
		apply := func(want string, args ...string) {
			t.Helper()
			if out := tofu(append([]string{"apply", "-auto-approve"}, args...)...); !strings.Contains(out, want) {
				t.Fatalf("the output of tofu apply %s lacks %q:\n%s", args, want, out)
			}
		}
		tofu("init")
		apply(`found = "000000000000 arn:aws:sns:us-east-1:000000000000:ledger.fifo"`)
		tofu("plan", "-detailed-exitcode")
		apply("0 added, 5 changed, 1 destroyed", "-var=changed=true")
		tofu("plan", "-detailed-exitcode", "-var=changed=true")
		apply("8 destroyed", "-destroy", "-var=changed=true")
	})
}

// startConfirmingEndpoint returns the URL of an HTTP endpoint that confirms every subscription.
func startConfirmingEndpoint(t *testing.T) string {
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var m struct{ Type, SubscribeURL string }
		if json.NewDecoder(r.Body).Decode(&m) == nil && m.Type == "SubscriptionConfirmation" {
			if status, body, err := harness.Get(t, m.SubscribeURL); status != http.StatusOK {
				t.Errorf("confirm the subscription: status %d, body %s, error %v", status, body, err)
			}
		}
	}))
	t.Cleanup(server.Close)
	return server.URL
}
