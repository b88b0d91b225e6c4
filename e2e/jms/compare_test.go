package jms

import (
	"bufio"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/leasemq/broker/cmd/broker-bench/servers"
	"github.com/leasemq/broker/e2e/harness"
)

// measurement is a broker's performance in one phase of the load.
type measurement struct {
	rate float64 // messages per second
	cpu  float64 // the broker's CPU time per message, in microseconds
	rss  float64 // the broker's resident memory at the end of the phase, in MiB
}

// TestCompareWithActiveMQ runs the load of testdata/Load.java against LeaseMQ and then against Debian's ActiveMQ. Both
// brokers sync a message to disk before they confirm it. The test reports the results and sets no threshold.
//
// LEASEMQ_COMPARE is the duration of each of the two measured phases, such as 8s. The warmup takes twice as long.
func TestCompareWithActiveMQ(t *testing.T) {
	if os.Getenv("LEASEMQ_COMPARE") == "" {
		t.Skip("set LEASEMQ_COMPARE to the duration of a phase, such as 8s")
	}
	phase, err := time.ParseDuration(os.Getenv("LEASEMQ_COMPARE"))
	must(t, err)
	load := compile(t, "client6", "Load.java")

	// Most of LeaseMQ's memory is storage buffers, which shrink with the memory limit. The limit 0 is the default.
	limits := []string{"0", "128MiB"}
	ours := make(map[string][2]measurement)
	for _, limit := range limits {
		node := startBroker(t, "--memory-limit", limit)
		ours[limit] = measure(t, load, node.Listeners["openwire"], node.PID(), phase)
		node.Kill()
	}

	// These are the heap limits of ActiveMQ's own start script. KahaDB syncs every write by default.
	activeMQ, err := servers.ActiveMQ(t.Context(), t.TempDir(), "-Xms64m", "-Xmx1g")
	must(t, err)
	defer activeMQ.Kill()
	theirs := measure(t, load, activeMQ.Addresses["openwire"], activeMQ.PIDs[0], phase)

	const row = "%-17s %-28s %10.*f %15.*f %8.*f"
	t.Logf("%-17s %-28s %10s %15s %8s", "Workload", "Broker", "Messages/s", "CPU µs/message", "RSS MiB")
	for i, name := range []string{"send and receive", "send only"} {
		b := theirs[i]
		t.Logf(row, name, "ActiveMQ "+activeMQ.Version, 0, b.rate, 1, b.cpu, 0, b.rss)
		for _, limit := range limits {
			a := ours[limit][i]
			t.Logf(row, name, "LeaseMQ, memory limit "+limit, 0, a.rate, 1, a.cpu, 0, a.rss)
			t.Logf(row, name, "ratio", 2, a.rate/b.rate, 2, a.cpu/b.cpu, 2, a.rss/b.rss)
		}
	}
}

// measure warms up the client and the broker. It then measures one phase with consumers and one phase without them.
func measure(t *testing.T, load javaProgram, address string, pid int, phase time.Duration) [2]measurement {
	t.Helper()
	cmd := load.command(t.Context(), "-XX:TieredStopAtLevel=4", "-Xmn128m", "Load", "tcp://"+address)
	cmd.Stderr = t.Output()
	stdin, err := cmd.StdinPipe()
	must(t, err)
	stdout, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	defer func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }()
	watchdog := time.AfterFunc(4*phase+harness.StartTimeout, func() { _ = cmd.Process.Kill() })
	defer watchdog.Stop()

	type sample struct {
		at             time.Time
		sent, received int
		cpu            time.Duration
	}
	counts := bufio.NewReader(stdout)
	take := func(command string) (s sample) {
		_, err := fmt.Fprint(stdin, command)
		must(t, err)
		_, err = fmt.Fscanln(counts, &s.sent, &s.received)
		must(t, err)
		s.at = time.Now()
		s.cpu, err = harness.ProcessCPU(pid)
		must(t, err)
		return s
	}
	run := func(command string, consumers bool) measurement {
		before := take(command)
		time.Sleep(phase)
		after := take("s")
		messages := after.sent - before.sent
		if consumers {
			messages = min(messages, after.received-before.received)
		}
		if messages == 0 {
			t.Fatalf("no progress between %+v and %+v", before, after)
		}
		memory, err := harness.ProcessMemory(pid)
		must(t, err)
		return measurement{
			rate: float64(messages) / after.at.Sub(before.at).Seconds(),
			cpu:  float64((after.cpu - before.cpu).Microseconds()) / float64(messages),
			rss:  float64(memory.RSS) / (1 << 20),
		}
	}
	take("s") // The response arrives once all clients are connected.
	time.Sleep(2 * phase)
	return [2]measurement{run("s", true), run("c", false)}
}
