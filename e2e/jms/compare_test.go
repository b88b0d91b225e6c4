package jms

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/clustertest/mysqltest"
	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
)

// Sizes of the messages in the comparisons.
const (
	openWireBodyBytes = 128
	amqpBodyBytes     = 200
)

// measurement is a broker's performance in one phase of the load.
type measurement struct {
	rate float64 // messages per second
	cpu  float64 // the broker's CPU time per message, in microseconds
	rss  float64 // the broker's resident memory at the end of the phase, in MiB
}

// TestCompareWithActiveMQ runs the load of testdata/Load.java against LeaseMQ and then against Debian's ActiveMQ. Both
// brokers sync a message to disk before they confirm it. The test reports the results and sets no threshold.
func TestCompareWithActiveMQ(t *testing.T) {
	phase, load := phaseDuration(t), compile(t, "client6", "Qpid.java", "Load.java")
	const consumers = 4

	// Most of LeaseMQ's memory is storage buffers, which shrink with the memory limit. The limit 0 is the default.
	limits := []string{"0", "128MiB"}
	ours := make(map[string][]measurement)
	for _, limit := range limits {
		node := startBroker(t, "--memory-limit", limit)
		ours[limit] = measure(t, load, brokerURL(node), node.PID(), consumers, openWireBodyBytes, phase)
		node.Kill()
	}

	// These are the heap limits of ActiveMQ's own start script. KahaDB syncs every write by default.
	activeMQ, err := servers.ActiveMQ(t.Context(), t.TempDir(), "-Xms64m", "-Xmx1g")
	must(t, err)
	defer activeMQ.Kill()
	theirs := measure(t, load, "tcp://"+activeMQ.Addresses["openwire"], activeMQ.PIDs[0], consumers, openWireBodyBytes, phase)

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

// TestCompareOverAMQP runs the same load with Qpid JMS against LeaseMQ, ActiveMQ and Artemis, which .ci/compare installs.
// All of them sync a message to disk before they accept it. The test reports the results and sets no threshold.
func TestCompareOverAMQP(t *testing.T) {
	phase, load := phaseDuration(t), compile(t, "qpid2", "Qpid.java", "Load.java")
	const consumers = 4
	t.Logf("%-17s %-16s %10s %15s %8s", "Workload", "Broker", "Messages/s", "CPU µs/message", "RSS MiB")
	run := func(broker, address string, pid int, kill func()) {
		defer kill()
		results := measure(t, load, "amqp://"+address, pid, consumers, amqpBodyBytes, phase)
		for i, name := range []string{"send and receive", "send only"} {
			t.Logf("%-17s %-16s %10.0f %15.1f %8.0f", name, broker, results[i].rate, results[i].cpu, results[i].rss)
		}
	}
	node := startAMQPBroker(t)
	run("LeaseMQ", node.Listeners["amqp"], node.PID(), node.Kill)

	// Debian's ActiveMQ has no AMQP connector. The heap limits are those of ActiveMQ's own start script.
	address := clustertest.FreeAddresses(t, 1)[0]
	activeMQ := startServer(t, compile(t, "activemq-amqp", "AMQPBroker.java").command(t.Context(),
		"-XX:TieredStopAtLevel=4", "-Xms64m", "-Xmx1g", "AMQPBroker", "amqp://"+address, t.TempDir()), address)
	run("ActiveMQ", address, activeMQ.PIDs[0], activeMQ.Kill)

	home, err := filepath.Abs(filepath.Join("..", "..", ".cache", "artemis"))
	must(t, err)
	artemis, err := servers.Artemis(t.Context(), t.TempDir(), home)
	must(t, err)
	run("Artemis "+artemis.Version, artemis.Addresses["amqp"], artemis.PIDs[0], artemis.Kill)
}

// startServer starts a broker and waits until it accepts connections at the address. The caller must kill it.
func startServer(t *testing.T, cmd *exec.Cmd, address string) *servers.Server {
	t.Helper()
	s, err := servers.Start(cmd)
	must(t, err)
	must(t, s.Await(t.Context(), func() bool {
		conn, err := net.Dial("tcp", address)
		return err == nil && conn.Close() == nil
	}))
	return s
}

// TestCompareOnDatabase runs the same producers, without consumers, against a pair of brokers on MySQL, a pair on
// PostgreSQL, and ActiveMQ with its JDBC store on the same MySQL server. They take turns, so that a change in the
// machine's speed affects all of them. The test reports the median of three runs and sets no threshold.
func TestCompareOnDatabase(t *testing.T) {
	phase, load := phaseDuration(t), compile(t, "client6", "Qpid.java", "Load.java")
	// ActiveMQ keeps its backlog in the database, so the server gets more memory and redo log than in other tests.
	db := mysqltest.Start(t, "innodb_buffer_pool_size=512M", "innodb_log_file_size=256M")
	db.Exec("CREATE DATABASE activemq; CREATE USER activemq IDENTIFIED BY '" + mysqltest.Password + "'; " +
		"GRANT ALL ON activemq.* TO activemq")
	activeMQ, err := servers.ActiveMQOnJDBC(t.Context(), t.TempDir(), "../../.cache/jars/jdbc",
		"jdbc:mariadb://"+db.Addr+"/activemq?user=activemq&password="+mysqltest.Password, "-XX:+UseSerialGC", "-Xmn256m", "-Xmx1g")
	must(t, err)
	defer activeMQ.Kill()

	type setup struct {
		name, address string
		pid           int
		rates         []float64
	}
	pair := func(name string, args ...string) *setup {
		primary := awaitPrimary(t, startCluster(t, args...))
		login := "?jms.userName=" + clusterUser + "&jms.password=" + clusterPassword
		return &setup{name: name, address: primary.Listeners["openwire"] + login, pid: primary.PID()}
	}
	setups := []*setup{
		pair("LeaseMQ on MySQL", databaseFlag, db.URL()),
		pair("LeaseMQ on PostgreSQL", databaseFlag, postgrestest.Start(t).URL()),
		{name: "ActiveMQ on MySQL", address: activeMQ.Addresses["openwire"], pid: activeMQ.PIDs[0]},
	}
	const runs = 3
	for range runs {
		for _, s := range setups {
			s.rates = append(s.rates, measure(t, load, "tcp://"+s.address, s.pid, 0, openWireBodyBytes, phase)[0].rate)
		}
	}
	median := func(s *setup) float64 { return slices.Sorted(slices.Values(s.rates))[runs/2] }
	t.Logf("%-22s %10s %6s  %s", "Setup", "Messages/s", "Ratio", "Runs")
	for _, s := range setups {
		t.Logf("%-22s %10.0f %6.2f  %.0f", s.name, median(s), median(setups[0])/median(s), s.rates)
	}
}

// phaseDuration returns the duration of each measured phase, from LEASEMQ_COMPARE. The warmup takes twice as long.
// If the variable is not set, phaseDuration skips the test.
func phaseDuration(t *testing.T) time.Duration {
	t.Helper()
	if os.Getenv("LEASEMQ_COMPARE") == "" {
		t.Skip("set LEASEMQ_COMPARE to the duration of a phase, such as 8s")
	}
	phase, err := time.ParseDuration(os.Getenv("LEASEMQ_COMPARE"))
	must(t, err)
	return phase
}

// measure warms up the client and the broker. It then measures one phase with the given number of consumers, unless that
// is zero, and one phase without consumers.
func measure(t *testing.T, load javaProgram, brokerURL string, pid, consumers, bodyBytes int, phase time.Duration) []measurement {
	t.Helper()
	cmd := load.command(t.Context(), "-XX:TieredStopAtLevel=4", "-Xmn128m", "Load", brokerURL, fmt.Sprint(consumers), fmt.Sprint(bodyBytes))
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
	run := func(command string, consuming bool) measurement {
		before := take(command)
		time.Sleep(phase)
		after := take("s")
		messages := after.sent - before.sent
		if consuming {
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
	if consumers == 0 {
		return []measurement{run("s", false)}
	}
	return []measurement{run("s", true), run("c", false)}
}
