package durability

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

const importedBodyBytes = 1 << 10

// mosquittoSetup is a directory with a mosquitto.conf that has persistence.
type mosquittoSetup struct {
	t   testing.TB
	dir string
}

func newMosquittoSetup(t testing.TB) mosquittoSetup {
	s := mosquittoSetup{t, t.TempDir()}
	s.write("mosquitto.conf", []byte("listener 1883\nallow_anonymous true\npersistence true\npersistence_location "+s.dir))
	return s
}

func (s mosquittoSetup) write(name string, data []byte) {
	if err := os.WriteFile(filepath.Join(s.dir, name), data, 0o600); err != nil {
		s.t.Fatal(err)
	}
}

// spawn starts a broker, and returns it with the path of its ports file.
func (s mosquittoSetup) spawn(args ...string) (n *harness.Node, ports string) {
	ports = filepath.Join(s.t.TempDir(), "ports.json")
	return harness.SpawnCommand(s.t, append([]string{
		os.Getenv(harness.BrokerVariable), "--import", filepath.Join(s.dir, "mosquitto.conf"),
		"--mqtt-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0", "--ports-file", ports,
	}, args...)), ports
}

func (s mosquittoSetup) start(args ...string) *harness.Node {
	n, ports := s.spawn(args...)
	n.AwaitListeners(ports)
	return n
}

// storedMessage is a retained message with QoS 1.
type storedMessage struct {
	topic, body string
	expiresAt   int64  // in Unix seconds
	properties  string // in the encoding of MQTT 5, with their length
}

func numberedMessages(count int) (all []storedMessage) {
	for i := range count {
		all = append(all, storedMessage{topic: fmt.Sprint("t/", i), body: fmt.Sprintf("%0*d", importedBodyBytes, i)})
	}
	return all
}

// persistenceFile returns a mosquitto.db in format 6.
func persistenceFile(messages []storedMessage) []byte {
	file := []byte("\x00\xb5\x00mosquitto db\x00\x00\x00\x00\x00\x00\x00\x06")
	chunk := func(kind uint32, body []byte) {
		file = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(file, kind), uint32(len(body)))
		file = append(file, body...)
	}
	for i, m := range messages {
		b := binary.NativeEndian.AppendUint64(nil, uint64(i+1))
		b = binary.NativeEndian.AppendUint64(b, uint64(m.expiresAt))
		b = binary.BigEndian.AppendUint32(b, uint32(len(m.body)))
		b = binary.BigEndian.AppendUint64(b, uint64(len(m.topic))) // after a packet ID and the lengths of two empty names
		chunk(2, append(b, "\x00\x00\x01\x01"+m.topic+m.body+m.properties...))
	}
	for i := range messages {
		chunk(4, binary.NativeEndian.AppendUint64(nil, uint64(i+1)))
	}
	return file
}

// allRetained returns the retained messages by topic. A live message follows them.
func allRetained(t *testing.T, n *harness.Node) map[string]*packets.Publish {
	c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "reader", CleanStart: true})
	defer c.Conn.Close()
	c.Subscribe(t, "#", 1)
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "marker"}).MustPublish(t, harness.Publication{Topic: "end", QoS: 1})
	all := map[string]*packets.Publish{}
	for m := c.Next(t); m.Topic != "end"; m = c.Next(t) {
		all[m.Topic] = m
	}
	return all
}

func TestImportKeepsExpiryAndProperties(t *testing.T) {
	t.Parallel()
	s := newMosquittoSetup(t)
	const hour = 3600
	now := time.Now().Unix()
	s.write("mosquitto.db", persistenceFile([]storedMessage{
		{topic: "expired", body: "x", expiresAt: now - hour},
		{topic: "$queue/reserved", body: "x"},
		{topic: "wildcard-reply", body: "x", properties: "\x06\x08\x00\x03a/#"},
		{topic: "large", body: strings.Repeat("x", 2000)},
		{topic: "kept", body: "x", expiresAt: now + hour, properties: "\x0b\x03\x00\x01t\x26\x00\x01a\x00\x01b"},
	}))
	n := s.start("--max-message-size", "1KiB")
	all := allRetained(t, n)
	m := all["kept"]
	if len(all) != 1 || m == nil {
		t.Fatalf("got %v, want only the topic kept", all)
	}
	p := m.Properties
	if m.QoS != 1 || p.MessageExpiry == nil || *p.MessageExpiry > hour || p.ContentType != "t" || fmt.Sprint(p.User) != "[{a b}]" {
		t.Errorf("got %v", m)
	}
	if log := n.Log.String(); !strings.Contains(log, "topic=large") || !strings.Contains(log, "messages=1 skipped=3") {
		t.Errorf("the log does not report the skipped messages:\n%s", log)
	}
}

func TestCompleteImportNeverRepeats(t *testing.T) {
	t.Parallel()
	s := newMosquittoSetup(t)
	file := persistenceFile(numberedMessages(1))
	s.write("mosquitto.db", file)
	n := s.start("--sync", "commit") // the crash must not undo the clearing
	clearing := harness.Publication{Topic: "t/0", QoS: 1, Retain: true}
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "a"}).MustPublish(t, clearing)
	n.Kill()
	if all := allRetained(t, s.start()); len(all) != 0 {
		t.Errorf("a cleared message came back: %v", all)
	}
	if now, _ := os.ReadFile(filepath.Join(s.dir, "mosquitto.db")); !bytes.Equal(now, file) {
		t.Error("the file has changed")
	}
}

func TestDamagedFileStopsTheStart(t *testing.T) {
	t.Parallel()
	s := newMosquittoSetup(t)
	file := persistenceFile(numberedMessages(10))
	s.write("mosquitto.db", file[:len(file)-1])
	n, _ := s.spawn()
	<-n.Exited
	if log := n.Log.String(); n.Err == nil || !strings.Contains(log, "damaged at byte") || !strings.Contains(log, "rename") {
		t.Fatalf("the broker exited with %v:\n%s", n.Err, log)
	}

	if err := os.Remove(filepath.Join(s.dir, "mosquitto.db")); err != nil {
		t.Fatal(err)
	}
	n = s.start()
	newer := harness.Publication{Topic: "t/0", Body: "newer", QoS: 1, Retain: true}
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "a"}).MustPublish(t, newer)
	n.Stop()

	s.write("mosquitto.db", file) // too late
	if all := allRetained(t, s.start()); len(all) != 1 || string(all["t/0"].Payload) != "newer" {
		t.Errorf("got %d messages, want only the newer one", len(all))
	}
}

func TestFullStoreDoesNotBlameTheFile(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	s := newMosquittoSetup(t)
	messages := numberedMessages(200)
	for i := range messages {
		body := make([]byte, 512<<10)
		_, _ = rand.Read(body) // so that the store cannot compress it
		messages[i].body = string(body)
	}
	s.write("mosquitto.db", persistenceFile(messages))
	n, _ := s.spawn("--set", "storage.max_size=16MiB")
	<-n.Exited
	if log := n.Log.String(); !strings.Contains(log, "make room for them") || strings.Contains(log, "rename") {
		t.Fatalf("the broker exited with %v:\n%s", n.Err, log)
	}
}

func TestInterruptedImportStartsAgain(t *testing.T) {
	t.Parallel()
	s := newMosquittoSetup(t)
	messages := numberedMessages(tier.Size(t, 10_000, 100_000))
	// The warning about this message shows that the import has stored some messages, and not all.
	messages[len(messages)/4].topic = "$share/reserved"
	s.write("mosquitto.db", persistenceFile(messages))
	n, _ := s.spawn()
	awaitLog(t, n, "$share/reserved")
	n.Kill()
	t.Logf("the import was complete before the kill: %t", strings.Contains(n.Log.String(), "messages imported"))

	all := allRetained(t, s.start())
	for i, want := range messages {
		if got := all[want.topic]; i != len(messages)/4 && (got == nil || string(got.Payload) != want.body) {
			t.Fatalf("%s is missing or has changed; %d messages are retained", want.topic, len(all))
		}
	}
}

// The broker also notices a changed ACL without SIGHUP, and must then apply the same checks.
func TestImportedACLIsCheckedWhenItChanges(t *testing.T) {
	t.Parallel()
	s := newMosquittoSetup(t)
	s.write("acl", []byte("topic public\n"))
	s.write("mosquitto.conf", []byte("listener 1883\nallow_anonymous true\nacl_file "+filepath.Join(s.dir, "acl")))
	n := s.start("--data", t.TempDir())
	s.write("acl", []byte("topic public\nuser *\ntopic #\n"))
	awaitLog(t, n, "acl:2: user: * is an ordinary name")

	// Anonymous rules do not apply to a client that gives a name, even though nothing checks that name.
	for user, want := range map[string]bool{"": true, "ann": false} {
		c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "id" + user, User: user})
		if err := c.TrySubscribe("public", 1); (err == nil) != want || c.TrySubscribe("other", 1) == nil {
			t.Errorf("user %q: the subscriptions were not as the first ACL says; public gave %v", user, err)
		}
	}
}

func awaitLog(t *testing.T, n *harness.Node, text string) {
	t.Helper()
	err := harness.Eventually(harness.StartTimeout, func() (bool, error) { return strings.Contains(n.Log.String(), text), nil })
	if err != nil {
		t.Fatalf("the log lacks %q:\n%s", text, n.Log)
	}
}

// BenchmarkMosquittoImport measures a first start with 100,000 retained messages of 1 KiB.
func BenchmarkMosquittoImport(b *testing.B) {
	s := newMosquittoSetup(b)
	s.write("mosquitto.db", persistenceFile(numberedMessages(100_000)))
	for b.Loop() {
		n := s.start("--data", b.TempDir())
		if usage, err := harness.ProcessMemory(n.PID()); err == nil {
			b.ReportMetric(float64(usage.Peak)/(1<<20), "peak-MiB")
		}
		n.Kill()
	}
}
