package differential

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/internal/testing/mqtttest"
)

// TestMosquitto runs each scenario in testdata/mqtt.txt against Mosquitto and LeaseMQ, and compares the results. Both
// brokers are started fresh for each scenario.
func TestMosquitto(t *testing.T) {
	text, err := os.ReadFile("testdata/mqtt.txt")
	if err != nil {
		t.Fatal(err)
	}
	var starting sync.Mutex // serializes startup, so that no other broker takes a port before Mosquitto listens on it
	start := func(t *testing.T) (mosquitto, leasemq string) {
		starting.Lock()
		defer starting.Unlock()
		return startMosquitto(t), harness.StartNode(t, "--memory").MQTT
	}
	listed := map[string]bool{}
	for name, cells := range documentedDifferences(t, "Mosquitto") {
		for version := range strings.SplitSeq(cells[0], ", ") {
			listed[name+"/"+version] = true
		}
	}
	for _, scenario := range strings.Split(string(text), "\n== ")[1:] {
		lines := strings.Split(strings.TrimSpace(scenario), "\n")
		heading := strings.Fields(lines[0])
		for _, version := range heading[1:] {
			name := heading[0] + "/" + version
			differs := listed[name]
			delete(listed, name)
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				mqttCompare(t, start, lines[1:], map[string]byte{"3.1": 3, "3.1.1": 4, "5": 5}[version], differs)
			})
		}
	}
	for name := range listed {
		t.Errorf("the documentation lists %s as a difference between the brokers, but no test scenario has that name", name)
	}
}

// mqttCompare runs a scenario on both brokers and checks whether their responses differ.
//
// An MQTT client cannot tell whether more messages are coming, so it stops reading after a short silence. A late
// message can therefore make the comparison wrong. If the result is not the expected one, mqttCompare runs the scenario
// again with a longer wait.
func mqttCompare(t *testing.T, start func(*testing.T) (string, string), lines []string, level byte, wantDifference bool) {
	var diff string
	for _, quiet := range []time.Duration{20 * time.Millisecond, 500 * time.Millisecond} {
		mosquitto, leasemq := start(t)
		theirs := mqttPlay(t, mosquitto, lines, level, quiet)
		ours := mqttPlay(t, leasemq, lines, level, quiet)
		if diff = cmp.Diff(theirs, ours); (diff != "") == wantDifference {
			t.Logf("LeaseMQ: %q\n%s", ours, diff)
			return
		}
	}
	if wantDifference {
		t.Fatal("the brokers agree: remove the scenario from " + differencesPage)
	}
	t.Errorf("undocumented difference (-Mosquitto +LeaseMQ):\n%s", diff)
}

func startMosquitto(t *testing.T) (address string) {
	server, err := servers.Mosquitto(t.Context(), t.TempDir(), harness.Program(t, "LEASEMQ_MOSQUITTO", servers.DebianMosquitto))
	return serveUntilCleanup(t, "mqtt", server, err)
}

// mqttPlay runs a scenario against one broker. It returns the packets that the clients receive after each line of the
// scenario. Values that a broker is free to choose, such as packet IDs and assigned client IDs, are left out.
func mqttPlay(t *testing.T, address string, lines []string, level byte, quiet time.Duration) (transcript []string) {
	clients := map[string]*mqttClient{}
	chosen := regexp.MustCompile(`( id=| assigned=|^PUBREL )\S+`)
	for i, line := range lines {
		name, packets, _ := strings.Cut(line, "> ")
		c := clients[name]
		if c == nil || c.closed {
			conn, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
			c = &mqttClient{t: t, conn: conn, level: level}
			clients[name] = c
			if !strings.HasPrefix(packets, "CONNECT") && !strings.HasPrefix(packets, "HEX 1") {
				c.exchange("CONNECT clean id=" + name)
			}
		}
		c.exchange(packets)
		for _, name := range slices.Sorted(maps.Keys(clients)) {
			for _, packet := range clients[name].collect(quiet) {
				transcript = append(transcript, fmt.Sprintf("%d %s< %s", i+1, name, chosen.ReplaceAllString(packet, "$1*")))
			}
		}
	}
	return transcript
}

type mqttClient struct {
	t        *testing.T
	conn     net.Conn
	level    byte
	closed   bool
	buffer   []byte
	received []string
	lastID   string // packet ID of the newest delivery
}

// exchange sends packets and waits until the broker has processed them or closed the connection.
func (c *mqttClient) exchange(packets string) {
	if packets == "drop" {
		c.conn.Close()
		c.closed = true
		return
	}
	if strings.HasPrefix(packets, "CONNECT") {
		packets += fmt.Sprintf(" v=%d keepalive=60", c.level)
	}
	b, err := mqtttest.Encode(strings.ReplaceAll(packets, "$id", c.lastID)+"; UNSUBSCRIBE 999 barrier", &c.level)
	if err != nil {
		c.t.Fatal(err)
	}
	_, _ = c.conn.Write(b) // ignore the error: if the connection is closed, the read below detects that
	isBarrier := func(packet string) bool { return strings.HasPrefix(packet, "UNSUBACK 999") }
	for !c.closed && !slices.ContainsFunc(c.received, isBarrier) {
		if !c.read(harness.MQTTTimeout) {
			c.t.Fatalf("no response to %s", packets)
		}
	}
	c.received = slices.DeleteFunc(c.received, isBarrier)
}

// read reads once from the connection. It returns false on a timeout.
func (c *mqttClient) read(timeout time.Duration) bool {
	chunk := make([]byte, 64<<10)
	_ = c.conn.SetReadDeadline(time.Now().Add(timeout))
	n, err := c.conn.Read(chunk)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return false
	}
	for c.buffer = append(c.buffer, chunk[:n]...); ; {
		packet, size := mqtttest.Format(c.buffer, c.level)
		if size == 0 {
			break
		}
		if _, rest, ok := strings.Cut(packet, " id="); ok {
			c.lastID, _, _ = strings.Cut(rest, " ")
		}
		c.received, c.buffer = append(c.received, packet), c.buffer[size:]
	}
	if c.closed = err != nil; c.closed {
		c.received = append(c.received, "closed")
	}
	return true
}

// collect reads packets until none has arrived for the given duration. It returns them grouped by packet type and
// topic, because MQTT lets a broker send packets of different types or topics in any order.
func (c *mqttClient) collect(quiet time.Duration) (packets []string) {
	for !c.closed && c.read(quiet) {
	}
	packets, c.received = c.received, nil
	group := regexp.MustCompile(`^(PUBLISH )?\S+`)
	slices.SortStableFunc(packets, func(a, b string) int { return strings.Compare(group.FindString(a), group.FindString(b)) })
	return packets
}
