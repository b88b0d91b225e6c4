package plugins

import (
	"encoding/json"
	"fmt"
	"net"
	"net/textproto"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins/passwd"
)

// goInModule runs the go command in a module that requires the broker, without using the network, and returns
// its output.
//
// The module's go.mod does not list the broker's dependencies, and "go mod tidy" would need the network to add them.
// goInModule therefore runs the command with a temporary go.mod, to which it adds the Go version and requirements from
// the broker's go.mod.
func goInModule(t *testing.T, module, command string, args ...string) string {
	t.Helper()
	if testing.Short() {
		t.Skip("builds a separate module")
	}
	without := func(directive, path string) (text string) {
		for line := range strings.Lines(readFile(t, path)) {
			if !strings.HasPrefix(line, directive+" ") {
				text += line
			}
		}
		return text
	}
	dir := t.TempDir()
	writeFile(t, dir, "go.sum", readFile(t, "../../go.sum"))
	modfile := writeFile(t, dir, "go.mod", without("go", module+"/go.mod")+without("module", "../../go.mod"))
	cmd := exec.CommandContext(t.Context(), "go", append([]string{command, "-modfile", modfile}, args...)...)
	cmd.Dir, cmd.Env = module, append(os.Environ(), "CGO_ENABLED=0", "GOWORK=off")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("go %s: %v\n%s", command, err, out)
	}
	return string(out)
}

func TestAnotherModuleCannotImportHelpers(t *testing.T) {
	root, err := filepath.Abs("../..")
	check(t, err)
	dir := t.TempDir()
	writeFile(t, dir, "go.mod", strings.Replace(readFile(t, exampleDir+"/go.mod"), "../../..", strconv.Quote(root), 1))
	const prefix = "github.com/leasemq/broker/"
	helpers := []string{"internal/testing/mqtttest", "frontends/internal/bufpool", "frontends/sqs/internal/sigv4"}
	for _, name := range helpers {
		writeFile(t, dir, "main.go", fmt.Sprintf("package main\nimport _ %q\n", prefix+name))
		out := goInModule(t, dir, "list", "-e", "-f", "{{.Error}} {{.DepsErrors}}")
		if !strings.Contains(out, "use of internal package "+prefix+name+" not allowed") {
			t.Errorf("the import of %s was not refused as internal: %s", name, out)
		}
	}
}

func TestExamplePassesConformanceSuite(t *testing.T) {
	tier.Integration(t)
	goInModule(t, exampleDir, "test", "-count=1", "-vet=off")
}

type member struct {
	*harness.Node
	line string // address on which the example line protocol plugin listens
}

// startCluster starts two brokers and a witness, and returns the brokers.
func startCluster(t *testing.T, args ...string) []member {
	t.Helper()
	free, dir := clustertest.FreeAddresses(t, 9), t.TempDir()
	gossip, peer, line := free[:3], free[3:6], free[6:]
	names := []string{"a", "b", "w"}
	var members []member
	for i, name := range names {
		flags := append([]string{"--frontends", "line", "--line-listen", line[i]}, args...)
		if name == "w" {
			flags = []string{"--witness"}
		}
		members = append(members, member{harness.SpawnWithPrefix(t, nil, append(flags,
			"--cluster-lease", "6s", // a long lease prevents unplanned failovers on a busy machine
			"--node", name, "--listen", "127.0.0.1", "--admin-listen", "127.0.0.1:0",
			"--data", filepath.Join(dir, name), "--ports-file", filepath.Join(dir, name+".json"),
			"--cluster-relay-listen=:0", "--cluster-listen", peer[i], "--gossip-listen", gossip[i], "--join", strings.Join(gossip, ","))...), line[i]})
	}
	for i, name := range names {
		members[i].AwaitListeners(filepath.Join(dir, name+".json"))
	}
	return members[:2]
}

func awaitRole(t *testing.T, role string, candidates ...member) (found member) {
	t.Helper()
	if err := harness.Eventually(90*time.Second, func() (bool, error) {
		time.Sleep(50 * time.Millisecond)
		for _, found = range candidates {
			var status struct{ Role string }
			_, body, _ := harness.Get(t, "http://"+found.Admin+"/api/v1/cluster")
			if json.Unmarshal(body, &status) == nil && status.Role == role {
				return true, nil
			}
		}
		return false, nil
	}); err != nil {
		t.Fatalf("no node became %s: %v\n%s", role, err, found.Log)
	}
	return found
}

// dialLine connects to m, retrying until a primary serves the connection. The returned function sends a
// command, checks the prefix of the response and returns the response's fields.
func dialLine(t *testing.T, m member) func(command, want string) []string {
	t.Helper()
	var c *textproto.Conn
	check(t, harness.Eventually(time.Minute, func() (bool, error) {
		socket, err := net.Dial("tcp", m.line)
		if err != nil {
			return false, err
		}
		_ = socket.SetDeadline(time.Now().Add(time.Minute))
		c = textproto.NewConn(socket)
		_ = c.PrintfLine("")
		if _, err := c.ReadLine(); err != nil {
			return false, c.Close()
		}
		return true, nil
	}))
	t.Cleanup(func() { _ = c.Close() })
	return func(command, want string) []string {
		t.Helper()
		check(t, c.PrintfLine("%s", command))
		got, err := c.ReadLine()
		if err != nil || !strings.HasPrefix(got, want) {
			t.Fatalf("%s: response %q, error %v; want %q", command, got, err, want)
		}
		return strings.Fields(got)
	}
}

func TestExampleSurvivesFailover(t *testing.T) {
	tier.Integration(t)
	dir := t.TempDir()
	binary := filepath.Join(dir, "linefrontend")
	goInModule(t, exampleDir, "build", "-o", binary)
	t.Setenv(harness.BrokerVariable, binary)
	user, err := passwd.Line("ann", "secret")
	check(t, err)
	writeFile(t, dir, "order.json", snippets(t, "json")[0])
	config := writeFile(t, dir, "broker.yaml", strings.ReplaceAll(snippets(t, "yaml")[0], "/etc/leasemq", dir))
	brokers := startCluster(t, "--config", config, "--users-file", writeFile(t, dir, "users", user), "--line-max-line", "2KiB")
	primary, standby := awaitRole(t, "primary", brokers...), awaitRole(t, "standby", brokers...)

	call := dialLine(t, standby) // the standby relays the connection to the primary
	harness.CLI(t, primary.Node, "queue", "create", "orders", "--visibility-timeout", "3s")
	call("GET orders 0s", "ERR send LOGIN")
	call("LOGIN ann wrong", "ERR authentication failed")
	call("LOGIN ann secret", "OK")
	call(`PUB orders "{}"`, "ERR message rejected")
	call("GET mqtt/session 0s", "ERR access")
	unacked := map[string]bool{}
	for i := range 10 {
		body := fmt.Sprintf(`"{\"id\":%d}"`, i)
		call("PUB orders "+body, "OK")
		unacked[body] = true
	}
	consume := func() {
		m := call("GET orders 30s", "MSG")
		if !unacked[m[3]] {
			t.Fatalf("received %s, which was already acknowledged or never sent", m[3])
		}
		call("ACK orders "+m[1], "OK")
		delete(unacked, m[3])
	}
	consume()
	call("GET orders 30s", "MSG") // Leave this message unacknowledged during the failover.
	awaitPage(t, primary.Admin, "/metrics", "broker_line_commands_total 19\n")
	awaitPage(t, primary.Admin, "/metrics", `broker_client_messages_received_total{protocol="line"} 11`+"\n")
	awaitPage(t, primary.Admin, "/metrics", `broker_client_sockets{protocol="line"} 1`+"\n")
	awaitPage(t, standby.Admin, "/metrics", `broker_client_sockets{protocol="line"} 0`+"\n")
	awaitPage(t, primary.Admin, "/api/v1/plugins/line/limits", "2048")
	awaitPage(t, primary.Admin, "/api/v1/connections", `"ann"`)

	primary.Kill()
	call = dialLine(t, awaitRole(t, "primary", standby))
	call("LOGIN ann secret", "OK")
	for len(unacked) > 0 {
		consume()
	}
	call("GET orders 4s", "EMPTY")
	call(`PUB orders "{}"`, "ERR message rejected")
	call(fmt.Sprintf("PUB orders %q", validOrder), "OK")
	awaitPage(t, standby.Admin, "/metrics", `broker_client_messages_acknowledged_total{protocol="line"} 9`+"\n")
	if code := standby.Stop(); code != 0 {
		t.Errorf("exit code %d after SIGTERM with a client connected\n%s", code, standby.Log)
	}
}
