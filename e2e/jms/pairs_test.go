package jms

import (
	"bufio"
	"os"
	"slices"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
)

// TestIndependentPairsShareOneFailoverURL follows "Scale with independent pairs" in docs/deploy/database.md. One pair loses
// both brokers and their disks while the producers run.
func TestIndependentPairsShareOneFailoverURL(t *testing.T) {
	conformanceOnly(t)
	program := compile(t, "client6", "Pairs.java")
	url := postgrestest.Start(t).URL()
	args := []string{"Pairs", clusterUser, clusterPassword}
	var lost []*member
	for _, name := range []string{"first", "second"} {
		lost = startCluster(t, databaseFlag, url, "--cluster-name", name)
		awaitPrimary(t, lost)
		args = append(args, "tcp://"+lost[0].Listeners["openwire"]+",tcp://"+lost[1].Listeners["openwire"])
	}

	cmd := program.command(t.Context(), args...)
	cmd.Stderr = t.Output()
	stdin, err := cmd.StdinPipe()
	must(t, err)
	stdout, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	defer func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }()
	lines := bufio.NewScanner(stdout)
	expect := func(want string) {
		t.Helper()
		if !lines.Scan() || lines.Text() != want {
			t.Fatalf("the program printed %q, want %q", lines.Text(), want)
		}
	}
	resume := func() {
		_, err := stdin.Write([]byte{0})
		must(t, err)
	}

	expect("sent to both pairs")
	for _, m := range lost {
		m.Kill()
		must(t, os.RemoveAll(m.args[slices.Index(m.args, "--data")+1]))
	}
	resume()
	expect("sent to one pair")
	for _, m := range lost {
		m.start(t)
		m.AwaitListeners(m.ports)
	}
	awaitPrimary(t, lost)
	resume()
	expect("missing: []")
}
