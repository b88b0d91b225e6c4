//go:build unix

package compat

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/e2e/harness"
)

var freezeFormat5 = flag.String("freeze-format5", "", "create the files of this `revision`, whose binary is the broker")

// oldestRevision has other flags, and no shards, database or delayed publishes.
const oldestRevision = "fc4e5ae6"

// TestFreezeFormat5 creates the files of a revision that wrote storage format 5.
func TestFreezeFormat5(t *testing.T) {
	if *freezeFormat5 == "" {
		t.Skip("needs -freeze-format5 REVISION")
	}
	folder := filepath.Join("testdata", "format5", *freezeFormat5)
	check(t, os.MkdirAll(folder, 0o755))
	t.Run("standalone", func(t *testing.T) { freezeFormat5Standalone(t, folder) })
	t.Run("cluster", func(t *testing.T) { freezeFormat5Demo(t, filepath.Join(folder, "cluster.zip"), 1) })
	if *freezeFormat5 != oldestRevision {
		t.Run("shards", func(t *testing.T) { freezeFormat5Demo(t, filepath.Join(folder, "shards.zip"), 2) })
		t.Run("postgres", func(t *testing.T) { freezeFormat5Postgres(t, filepath.Join(folder, "postgres.zip")) })
	}
}

// newFormat5Store is like newStore.
func newFormat5Store(t *testing.T, dir string) {
	db, err := pebble.Open(dir, &pebble.Options{FormatMajorVersion: pebble.FormatValueSeparation})
	check(t, err)
	position := binary.BigEndian.AppendUint64([]byte{1}, 1)
	position = binary.BigEndian.AppendUint64(position, uint64(time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()))
	check(t, errors.Join(
		db.Set([]byte("!v"), []byte{1, 0, 0, 0, 5}, pebble.Sync),
		db.Set([]byte("!t"), []byte{1, 0, 0, 0, 200}, pebble.Sync), // a term that takes two bytes in a key
		db.Set([]byte("!r"), position, pebble.Sync),
		db.Close()))
}

func startFormat5(t *testing.T, args ...string) *harness.Node {
	ports := filepath.Join(t.TempDir(), "ports.json")
	args = append(args, "--ports-file", ports)
	for _, listener := range []string{"sqs", "admin", "stomp", "stomp-ws", "mqtt", "mqtt-ws"} {
		args = append(args, "--"+listener+"-listen", "127.0.0.1:0")
	}
	if *freezeFormat5 != oldestRevision {
		args = append(args, "--frontends", "sqs,stomp,mqtt")
	}
	n := harness.SpawnWithPrefix(t, nil, args...)
	n.AwaitListeners(ports)
	return n
}

// runFormat5 runs one command for each line, with the flags of the revision.
func runFormat5(t *testing.T, n *harness.Node, lines string) {
	if *freezeFormat5 == oldestRevision {
		lines = strings.NewReplacer("--tags", "--tag", "--dead-letter-max-receives", "--max-receives",
			"--fifo", "--kind fifo", "urgent --priority", "urgent --kind priority").Replace(lines)
	}
	for line := range strings.Lines(lines) {
		harness.CLI(t, n, strings.Fields(line)...)
	}
}

func freezeFormat5Standalone(t *testing.T, folder string) {
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	newFormat5Store(t, data)
	var f facts
	n := startFormat5(t, "--data", data)
	runFormat5(t, n, `queue create dead --retention 0s
		queue create orders --visibility-timeout 12h --tags team=billing --max-messages 100 --retention 240h
		queue create failing --dead-letter-queue dead --dead-letter-max-receives 1
		queue create jobs.fifo --fifo
		queue create groups.fifo --fifo --dedup-scope group
		queue create urgent --priority
		queue create later --delay 15m
		queue create copy
		queue create original --copy-to copy --marks sync
		queue create purged
		queue create traced
		queue create source
		queue create moved
		pub orders in-flight
		pub orders ready --attribute color=red --ttl 24h
		pub failing poison
		pub jobs.fifo first --group g --dedup-id 1
		pub jobs.fifo second --group g --dedup-id 2
		pub groups.fifo first --group g --dedup-id 1
		pub urgent low --priority 1
		pub urgent high --priority 9
		pub later delayed
		pub purged gone
		pub source moved`)
	sqs := harness.DialSQS(t, n)
	check(t, sqs.Call("PurgeQueue", map[string]string{"QueueUrl": queueURL("purged")}, nil))
	f.ReceiptHandle = receive(t, sqs, "orders", 1, "in-flight")[0].ReceiptHandle
	poison := receive(t, sqs, "failing", 1, "poison")[0]
	f.DeadLetterID = poison.MessageId
	check(t, sqs.SetVisibility(queueURL("failing"), poison.ReceiptHandle, 0))
	check(t, harness.Eventually(harness.StartTimeout, func() (bool, error) {
		_, err := sqs.Receive(queueURL("failing"), 1, 0)
		return sqs.Attributes(t, queueURL("dead"))["ApproximateNumberOfMessages"] == "1", err
	}))
	harness.CLI(t, n, "queue", "create", "feeder", "--dead-letter-queue", "source",
		map[bool]string{true: "--max-receives", false: "--dead-letter-max-receives"}[*freezeFormat5 == oldestRevision], "1")
	move := map[string]string{"SourceArn": harness.QueueARN + "source", "DestinationArn": harness.QueueARN + "moved"}
	check(t, sqs.Call("StartMessageMoveTask", move, nil))
	awaitMessages(t, n, "moved", 1)
	stomp := subscribeDurably(t, n)
	stomp.Must(t, "SEND", "traced", "destination", "/queue/traced", "traceparent", traceParent)
	stomp.Must(t, "DISCONNECT", "")
	equal(t, n.Stop(), 0)

	// The restart moves that data to tables. The kill leaves the rest in the write-ahead log.
	passwd := command(t, "passwd", "ann")
	passwd.Stdin = strings.NewReader(password + "\n")
	entry, err := passwd.Output()
	check(t, err)
	users := filepath.Join(dir, "users")
	check(t, os.WriteFile(users, entry, 0o600))
	n = startFormat5(t, "--data", data, "--users-file", users)
	for _, queue := range fanOutQueues() {
		harness.CLI(t, n, "queue", "create", queue)
		harness.CLI(t, n, "topic", "bind", "fan/#", queue, "--selector", "color = 'red'")
	}
	harness.CLI(t, n, "topic", "pub", "fan/out", sharedBody(), "--attribute", "color=red")
	harness.CLI(t, n, "topic", "pub", "state/door", "open", "--retain")
	subscribeAsAnn(t, n).Must(t, "DISCONNECT", "")
	harness.CLI(t, n, "topic", "pub", "news", "headline")
	if *freezeFormat5 != oldestRevision {
		harness.CLI(t, n, "topic", "pub", "news", "scheduled", "--delay", "10m")
	}
	// An offline session expires by the wall clock, so this client stays connected.
	mqtt := dialAsAnn(t, n, &harness.Publication{Topic: "wills/ann", Body: "gone", QoS: 1, Retain: true})
	mqtt.Subscribe(t, "sensors/#", 2)
	mqtt.MustPublish(t, harness.Publication{Topic: "other", Body: "unheard", QoS: 1})
	harness.CLI(t, n, "topic", "pub", "sensors/1", "21.5")
	f.PacketID = mqtt.NextUnacked(t).PacketID
	harness.CLI(t, n, "backup", "create", "kept")
	harness.CLI(t, n, "pub", "purged", "after-backup")
	n.Kill()
	writeFacts(t, dir, &f)
	pack(t, dir, filepath.Join(folder, "standalone.zip"))
}

// fillFormat5Cluster stores data that does not expire, because a cluster uses the real time.
func fillFormat5Cluster(t *testing.T, n *harness.Node, dir string) {
	check(t, harness.Eventually(harness.StartTimeout, func() (bool, error) {
		return command(t, "queue", "create", "orders", "--retention", "0s", "--admin", "http://"+n.Admin).Run() == nil, nil
	}))
	runFormat5(t, n, `pub orders received
		topic pub state/door open --retain`)
	handle := receive(t, harness.DialSQS(t, n), "orders", 1, "received")[0].ReceiptHandle
	harness.CLI(t, n, "pub", "orders", "ready")
	writeFacts(t, dir, &facts{ReceiptHandle: handle})
}

// freezeFormat5Demo stores the data directory of each node. That of each shard's primary has a backup.
func freezeFormat5Demo(t *testing.T, archive string, shards int) {
	demo, dir, ports := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "ports.json")
	args := []string{os.Getenv(harness.BrokerVariable), "cluster", "demo", "--data", demo, "--ports-file", ports}
	if shards > 1 {
		args = append(args, "--shards", fmt.Sprint(shards))
	}
	parent := harness.SpawnCommand(t, args)
	var nodes []struct {
		Node, Role, SQS, Admin string
		Shard                  int
	}
	check(t, harness.Eventually(harness.StartTimeout, func() (bool, error) {
		b, _ := os.ReadFile(ports)
		return json.Unmarshal(b, &nodes) == nil, nil
	}))
	primaries := make([]*harness.Node, shards)
	for _, m := range nodes {
		if m.Role == "primary" {
			primaries[m.Shard] = &harness.Node{T: t, SQS: m.SQS, Admin: m.Admin}
		}
	}
	fillFormat5Cluster(t, primaries[0], dir)
	if shards > 1 {
		runFormat5(t, primaries[0], `queue create far --shards 1 --retention 0s
			queue create source --shards 1 --retention 0s
			pub source far
			queue move source far`)
		awaitMessages(t, primaries[0], "far", 1)
	}
	for shard, n := range primaries {
		harness.CLI(t, n, "backup", "create", fmt.Sprint("shard", shard))
	}
	parent.Stop()
	check(t, filepath.WalkDir(demo, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Name() == "cluster.json" {
			node := filepath.Dir(path)
			name, _ := filepath.Rel(demo, node)
			return os.CopyFS(filepath.Join(dir, strings.ReplaceAll(name, "/", "-")), os.DirFS(node))
		}
		return err
	}))
	pack(t, dir, archive)
}

func freezeFormat5Postgres(t *testing.T, archive string) {
	db, dir := startPostgres(t), t.TempDir()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	gossip := listener.Addr().String()
	check(t, listener.Close())
	n := startFormat5(t, "--data", filepath.Join(dir, "a"), "--node", "a", "--cluster-postgres", db.url,
		"--cluster-secret-file", secretFile(t, clusterSecret),
		"--join", gossip, "--gossip-listen", gossip,
		"--cluster-listen", "127.0.0.1:0", "--cluster-relay-listen", "127.0.0.1:0")
	fillFormat5Cluster(t, n, dir)
	harness.CLI(t, n, "backup", "create", "shard0")
	n.Kill()
	check(t, os.WriteFile(filepath.Join(dir, "log.sql"), db.dump(), 0o644))
	pack(t, dir, archive)
}
