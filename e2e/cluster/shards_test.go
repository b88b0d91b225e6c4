package cluster

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/coder/websocket"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// runOn retries a broker command against the node's admin API until it succeeds, and returns the output.
func runOn(t *testing.T, m *harness.Member, args ...string) (out string) {
	t.Helper()
	retry(t, "run "+strings.Join(args, " ")+" on "+m.Name, func() (err error) {
		out, err = runBroker(t, append(args, "--admin", m.Addr("admin"))...)
		return err
	})
	return out
}

func requireContains(t *testing.T, text, want string) {
	t.Helper()
	if !strings.Contains(text, want) {
		t.Fatalf("the output does not contain %q:\n%s", want, text)
	}
}

// Shard 1 starts from restored data, gains and loses a fourth node, and hands over. None of this may affect shard 0.
func TestClusterCommandsActOnTheAddressedShard(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := harness.StartShards(t, 1)
	home, s := c.Shards[0].Primary(), c.NewShard()
	a, b, w := s.Members[0], s.Members[1], s.Members[2]
	standalone := filepath.Join(t.TempDir(), "data")
	n := harness.StartNode(t, "--data", standalone)
	harness.CLI(t, n, "queue", "create", "restored")
	n.Stop()
	must(t, os.WriteFile(filepath.Join(standalone, "SHARD"), []byte("1\n"), 0o600)) // as in a backup of shard 1
	_, err := runBroker(t, "restore", standalone, "--data", a.Dir, "--node", a.Name)
	must(t, err)
	s.Start()
	s.AwaitHealthy()
	requireContains(t, runOn(t, w, "cluster", "status"), "w1 is witness in shard 1; for the other shards")

	added := s.AddBroker()
	s.AwaitHealthy()
	runOn(t, w, "cluster", "handover", "--to", added.Name)
	if got := runOn(t, b, "cluster", "verify", "-o", "name"); got != "a1\nb1\nc1\n" {
		t.Errorf("verify compared %q, want the three brokers of shard 1", got)
	}
	for _, args := range [][]string{{"remove", added.Name}, {"handover", "--to", a.Name}} {
		_, out := clusterCommand(t, home.Addr("admin"), args...)
		requireContains(t, out, "send the request to a node of shard 1")
	}
	runOn(t, w, "cluster", "remove", added.Name)
	must(t, harness.Eventually(clusterTimeout, func() (bool, error) { return !added.Running(), nil }))
	s.Members = s.Members[:3]
	s.AwaitHealthy()

	st, err := home.Status()
	if err != nil || st.Generation != 1 || len(st.Nodes) != 3 || st.Shards != 2 {
		t.Errorf("shard 0 has the status %+v (error %v), want its first log generation, 3 nodes and 2 shards", st, err)
	}
	b.Kill()
	out, _ := runBroker(t, slices.Concat([]string{"serve"}, b.Args, []string{"--shard", "0"})...)
	requireContains(t, out, "belongs to shard 1, not shard 0")
}

func TestMQTTIsRelayedToShardZero(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := harness.StartShards(t, 2)
	home, s := c.Shards[0], c.Shards[1]
	primary, standby := s.Primary(), s.Standby()
	session := harness.MQTTSession{ID: "sensor", Expiry: 600}
	subscriber := harness.DialMQTT(t, primary.MQTT, session)
	subscriber.Subscribe(t, "news", 1)
	_, connections, err := harness.Get(t, "http://"+home.Primary().Admin+"/api/v1/connections")
	must(t, err)
	requireContains(t, string(connections), `"remote":"`+subscriber.Conn.LocalAddr().String()+`"`)

	// A handover on shard 1 does not interrupt its relayed connections.
	runOn(t, primary, "cluster", "handover")
	ws, _, err := websocket.Dial(t.Context(), "ws://"+standby.MQTTWS+"/mqtt", &websocket.DialOptions{Subprotocols: []string{"mqtt"}})
	must(t, err)
	defer ws.CloseNow()
	publisher, err := harness.ConnectMQTT(websocket.NetConn(t.Context(), ws, websocket.MessageBinary), harness.MQTTSession{ID: "web"})
	must(t, err)
	publisher.MustPublish(t, harness.Publication{Topic: "news", Body: "hello", QoS: 1})
	if got := subscriber.Next(t); string(got.Payload) != "hello" {
		t.Errorf("received %q, want hello", got.Payload)
	}

	// A frozen primary closes nothing, so shard 1 must end the connection when it learns of the failover.
	home.Primary().Pause()
	if _, err := subscriber.Read(); !harness.IsDisconnect(err) || os.IsTimeout(err) {
		t.Fatalf("the connection to the frozen primary ended with %v, want a disconnect", err)
	}
	if !harness.DialMQTT(t, primary.MQTT, session).SessionPresent {
		t.Error("the session did not survive the failover of shard 0")
	}

	// The admin API of shard 1 manages the sessions of shard 0.
	requireContains(t, runOn(t, standby, "session", "ls"), "sensor")
	request, err := http.NewRequestWithContext(t.Context(), http.MethodDelete, "http://"+primary.Admin+"/api/v1/queues/mqtt%2Fsensor", nil)
	must(t, err)
	response, err := http.DefaultClient.Do(request)
	must(t, err)
	defer response.Body.Close()
	if harness.DialMQTT(t, standby.MQTT, session).SessionPresent {
		t.Errorf("the session still exists after its queue was deleted (%s)", response.Status)
	}
}

func TestShardsShareADatabase(t *testing.T) {
	tier.Slow(t)
	postgres().testShards(t)
}

func TestMySQLIsSharedByShards(t *testing.T) {
	tier.Slow(t)
	mysql().testShards(t)
}

func (d database) testShards(t *testing.T) {
	t.Parallel()
	c := harness.StartShards(t, 2, databaseFlag, d.start(t).URL())
	before, err := c.Shards[0].Primary().Status()
	must(t, err)
	s := c.Shards[1]
	first := s.Primary()
	first.Kill()
	s.Primary()
	first.Start()
	s.AwaitHealthy()
	if after, err := c.Shards[0].Primary().Status(); err != nil || after.Generation != before.Generation || len(after.Nodes) != 2 {
		t.Errorf("after a failover on shard 1, shard 0 has the status %+v (error %v)", after, err)
	}
	for _, s := range c.Shards {
		runOn(t, s.Members[0], "cluster", "verify")
	}
}
