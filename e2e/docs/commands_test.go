package docs

import (
	"context"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// prelude is the shell code that runs before the examples of each page. It turns every "make" command into a dry run.
// The examples do not need make to build or start the broker, because the test provides one. A real "make test" would
// also run this test recursively.
const prelude = `set -eo pipefail
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
trap 'echo "failed: $BASH_COMMAND"' ERR
make() { MAKEFLAGS= command make --dry-run -C "$REPOSITORY" "$@" > /dev/null; }
mkdir bin
ln -s "$LEASEMQ_BROKER" bin/broker
PATH=$PWD/bin:$PATH
echo
`

// TestCommandsRun runs the shell and Python blocks of each page, in order, against a new broker.
func TestCommandsRun(t *testing.T) {
	tier.Integration(t)
	for page, wants := range map[string][]string{
		"README.md":                     {"\nhello\n"},
		"docs/start/overview.md":        {"\n21.5\n"},
		"docs/start/getting-started.md": {"\nhello\n", " 100 ", "\norder-42\norder-42\n", `"Body": "21.5"`, `"devices/7/up"`, "\nopen\n"},
		"docs/build/sqs.md":             {"\ndone: order-1\n", "\nattempt 3 failed: bad-order\n", " bad-order ", "/000000000000/orders"},
		"docs/build/sns.md":             {"\norder-42\norder-42\n", " raw ", "\norder-43\n"},
		"docs/build/stomp.md":           {"\nhello\n"},
		"docs/build/mqtt.md":            {"\non\n", "mqtt/lamp"},
		"docs/build/queues.md":          {"\nhello\n", "\ncharge\nrefund\n", "\nurgent\nroutine\n"},
		"docs/build/dead-letters.md":    {"\norders\n"},
		"docs/operate/messages.md":      {"order-4711", "would move 1 message"},
		"docs/operate/history.md":       {" acknowledged ", "would replay 2 messages", "\norder-4711\norder-4712\n", `the group "order-4711"`, "\nrefused\n", "\nplaced\npaid\nDelivery from payments.fifo is resumed.\ncancelled\n", "exported 4 of 4"},
		"docs/operate/clients.md":       nil,
		"docs/migrate/rabbitmq.md":      {"\nhello\n"},
	} {
		t.Run(page, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			n := harness.StartNode(t, "--data", filepath.Join(dir, "data"))
			out := runScript(t, n, dir, pageScript(t, page))
			for _, want := range wants {
				if !strings.Contains(out, want) {
					t.Errorf("output does not contain %q:\n%s", want, out)
				}
			}
		})
	}
}

// TestSecurityGuideRuns runs the security guide's examples against a broker that "broker init" has configured.
func TestSecurityGuideRuns(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	harness.Program(t, "LEASEMQ_MOSQUITTO_PUB", "mosquitto_pub")
	_, script, _ := strings.Cut(pageScript(t, "docs/deploy/security.md"), "broker serve --config leasemq/broker.yaml\n")
	dir := t.TempDir()
	check(t, exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable), "init", dir+"/leasemq").Run())
	defaultPorts := map[string]string{"sqs": "9334", "stomp": "61614", "mqtt": "8883", "admin": "9335"}
	args := []string{"--config", dir + "/leasemq/broker.yaml"}
	for name := range defaultPorts {
		args = append(args, "--"+name+"-tls-listen", "127.0.0.1:0")
	}
	n := harness.StartNode(t, args...)
	replacements := []string{"mq.example.org", "localhost"}
	for name, defaultPort := range defaultPorts {
		_, port, _ := net.SplitHostPort(n.Listeners[name+"_tls"])
		replacements = append(replacements, ":"+defaultPort, ":"+port, " "+defaultPort, " "+port)
	}
	script += "broker receive orders --count 1\n"
	script += "! broker queue ls --admin http://mq.example.org:9335\n"
	out := runScript(t, n, dir, strings.NewReplacer(replacements...).Replace(script))
	for _, want := range []string{`"QueueUrl": "https://`, "\nallowed\n", "\nhello\n", "use https://"} {
		if !strings.Contains(out, want) {
			t.Errorf("output does not contain %q:\n%s", want, out)
		}
	}
}

// TestBridgeGuideRuns runs the bridge guide's first example, in which a shop forwards a message to an office.
func TestBridgeGuideRuns(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	const page = "docs/advanced/bridges.md"
	dir := t.TempDir()
	_, blocks := parsePage(t, page)
	office := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
	shop := harness.StartNode(t, "--memory", "--config", writeFile(t, dir, "shop.yaml", strings.ReplaceAll(blocks[0].code, "127.0.0.1:5672", office.AMQP)))
	check(t, harness.Eventually(time.Minute, func() (bool, error) { // the link creates the queue at both ends
		status, _, _ := harness.Get(t, "http://"+office.Admin+"/api/v1/queues/orders")
		return status == http.StatusOK, nil
	}))
	out := runScript(t, office, dir, strings.ReplaceAll(pageScript(t, page), "127.0.0.1:9425", shop.Admin))
	if !strings.Contains(out, "\nhello\n") || !strings.Contains(out, "office/orders") {
		t.Errorf("output lacks the message or the link:\n%s", out)
	}
}

// pageScript joins a page's examples into a shell script that uses the clients installed for the tests.
func pageScript(t *testing.T, page string) (script string) {
	_, blocks := parsePage(t, page)
	for _, b := range blocks {
		switch b.language {
		case "sh":
			script += b.code
		case "python":
			script += "python3 <<'EOF'\n" + b.code + "EOF\n"
		}
	}
	const venv = root + "/.cache/venv/bin/"
	for _, client := range []struct{ usage, command, variable, path string }{
		{"aws --", "aws", "LEASEMQ_AWS", venv + "aws"},
		{"boto3.", "python3", "LEASEMQ_PYTHON_NEW", venv + "python"},
		{"-m stomp", "python3", "LEASEMQ_PYTHON_STOMP", "/usr/bin/python3"},
		{"stomp.Connection", "python3", "LEASEMQ_PYTHON_STOMP", "/usr/bin/python3"},
		{"mosquitto_sub", "mosquitto_sub", "LEASEMQ_MOSQUITTO_SUB", "mosquitto_sub"},
	} {
		if !strings.Contains(script, client.usage) {
			continue
		}
		program := harness.Program(t, client.variable, client.path)
		if client.variable == "LEASEMQ_PYTHON_STOMP" {
			harness.NeedModule(t, program, "stomp")
		}
		script = strings.ReplaceAll(script, client.command+" ", "'"+program+"' ")
	}
	return script
}

// runScript runs a script in dir against the broker n and returns the output. It first replaces the default port
// numbers in the script with the ports of that broker.
func runScript(t *testing.T, n *harness.Node, dir, script string) string {
	_, stompPort, _ := net.SplitHostPort(n.STOMP)
	_, mqttPort, _ := net.SplitHostPort(n.MQTT)
	script = strings.NewReplacer("127.0.0.1:9324", n.SQS, "127.0.0.1:9325", n.Admin,
		"61613", stompPort, "-m stomp", "-m stomp -P "+stompPort).Replace(script)
	// Point the Mosquitto clients at the test broker's port. They read their default options from files in
	// XDG_CONFIG_HOME, which is set to dir below.
	writeFile(t, dir, "mosquitto_pub", "-p "+mqttPort+"\n")
	writeFile(t, dir, "mosquitto_sub", "-p "+mqttPort+"\n")
	repository, err := filepath.Abs(root)
	check(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-c", prelude+script)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = time.Second
	cmd.Dir = dir
	cmd.Env = append(harness.ClientEnv(n), "XDG_CONFIG_HOME="+dir, "BROKER_ADMIN=http://"+n.Admin, "REPOSITORY="+repository)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("the page's examples failed: %v\n%s\nbroker: %s", err, out, n.Log)
	}
	n.RequireAlive()
	return string(out)
}
