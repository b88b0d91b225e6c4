package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestCommandsSurviveFrozenPrimary(t *testing.T) {
	tier.Integration(t)
	loseNodeAndRunCommands(t, "primary", syscall.SIGSTOP)
}

func TestCommandsSurviveLossOfAnyNode(t *testing.T) {
	tier.Slow(t)
	for _, role := range []string{"primary", "standby", "witness"} {
		t.Run("killed "+role, func(t *testing.T) { loseNodeAndRunCommands(t, role, syscall.SIGKILL) })
		t.Run("frozen "+role, func(t *testing.T) { loseNodeAndRunCommands(t, role, syscall.SIGSTOP) })
	}
}

// loseNodeAndRunCommands starts the cluster of "broker init --cluster", and sends a signal to the node with the role.
// Without waiting for a failover, it then runs several commands at once with the generated admin.env.
func loseNodeAndRunCommands(t *testing.T, role string, signal syscall.Signal) {
	m := newMachines(t, 1)[0]
	m.run(t, "broker init --cluster")
	names := []string{"a", "b", "c"}
	var nodes []*harness.Node
	for _, name := range names {
		nodes = append(nodes, harness.SpawnCommand(t, m.command("exec broker serve --config leasemq/"+name+"/broker.yaml")))
	}
	const brokerA, brokerB = "https://127.0.0.1:9335", "https://127.0.0.1:9435"
	const login = ". leasemq/admin.env; "
	var status string
	for deadline := time.Now().Add(2 * time.Minute); status == ""; time.Sleep(250 * time.Millisecond) {
		var err error
		status, err = m.try(t, login+"broker cluster status && broker status")
		if err != nil && time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
	m.run(t, login+"for q in kept via-a via-b; do broker queue create $q; broker pub $q before; done")

	// One receiver runs through each broker, so that one loses its node and the other may lose its primary.
	receivers := map[string]*harness.Node{}
	for queue, list := range map[string]string{"via-a": brokerA + "," + brokerB, "via-b": brokerB + "," + brokerA} {
		receive := "exec broker receive " + queue + " --all --admin " + list + " >" + queue + ".out"
		receivers[queue] = harness.SpawnCommand(t, m.command(login+receive))
	}
	awaitReceived := func(body string) {
		t.Helper()
		for queue, receiver := range receivers {
			script := "timeout 60 sh -c 'until grep -qs " + body + " " + queue + ".out; do sleep 0.1; done'"
			if _, err := m.try(t, script); err != nil {
				t.Fatalf("the receiver of %s did not get %q: %s", queue, body, receiver.Log)
			}
		}
	}
	awaitReceived("before")

	victim := regexp.MustCompile(`(?m)^([abc]) +` + role).FindStringSubmatch(status)[1]
	node := nodes[slices.Index(names, victim)]
	defer node.Kill()
	check(t, node.Cmd.Process.Signal(signal))
	began := time.Now()
	m.run(t, login+`set +e
		start() { name=$1; shift; { broker "$@"; echo "exit $?"; } >"$name.out" 2>&1 & }
		start status status
		start backup backup download backup.tar
		start pub pub kept after
		start reload reload
		wait`)
	t.Logf("the commands took %v", time.Since(began))

	for name, want := range map[string][]string{
		"status": {victim + " unreachable", "exit 1"},
		"backup": {"using node ", "downloaded and verified", "exit 0"},
		"pub":    {"exit 0"},
		"reload": {"using node ", "exit 0"},
	} {
		out, err := os.ReadFile(filepath.Join(m.dir, name+".out"))
		check(t, err)
		t.Logf("%s:\n%s", name, out)
		for _, text := range want {
			if !strings.Contains(string(out), text) {
				t.Errorf("the output of %s lacks %q", name, text)
			}
		}
	}
	if got := m.run(t, login+"broker receive kept --count 2 --timeout 30s 2>/dev/null"); got != "before\nafter\n" {
		t.Errorf("received %q, want each message once", got)
	}
	m.run(t, login+"broker pub via-a after; broker pub via-b after")
	awaitReceived("after")
	for queue, receiver := range receivers {
		t.Logf("receiver of %s, after %v: %s", queue, time.Since(began), receiver.Log)
	}
}
