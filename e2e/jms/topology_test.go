package jms

import (
	"crypto/rand"
	"crypto/tls"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/clustertest/mysqltest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/dirlock"
)

const (
	updateFlag    = "--openwire-update-cluster-clients"
	rebalanceFlag = "--openwire-rebalance-cluster-clients"
)

// TestSpringApplicationSurvivesLossOfItsOnlyAddress gives the application one broker's address, and kills that broker
// permanently.
func TestSpringApplicationSurvivesLossOfItsOnlyAddress(t *testing.T) {
	conformanceOnly(t)
	run := func(t *testing.T, libraries string, given *member, url string) *springApplication {
		app := startSpring(t, compile(t, libraries, "Qpid.java", "SpringApplication.java"), url)
		app.awaitProgress(t, 300)
		given.Kill()
		app.awaitProgress(t, 300)
		return app
	}
	t.Run("primary", func(t *testing.T) {
		primary, standby := startPrimaryAndStandby(t, updateFlag, rebalanceFlag)
		run(t, "spring5", primary, "failover:("+brokerURL(primary.Node)+")?randomize=false").verify(t, standby.Node)
	})
	t.Run("standby over TLS", func(t *testing.T) {
		cert, key := writeServerCertificate(t)
		t.Setenv("JDK_JAVA_OPTIONS", "-Djavax.net.ssl.trustStorePassword=secret -Djavax.net.ssl.trustStore="+writeTrustStore(t, cert))
		primary, standby := startPrimaryAndStandby(t, updateFlag, "--tls-cert", cert, "--tls-key", key, "--openwire-tls-listen", "0.0.0.0:0")
		_, port, _ := net.SplitHostPort(standby.Listeners["openwire_tls"])
		run(t, "spring7", standby, "failover:(ssl://127.0.0.1:"+port+")").verify(t, primary.Node)
	})
	t.Run("mysql", func(t *testing.T) {
		primary, standby := startPrimaryAndStandby(t, updateFlag, databaseFlag, mysqltest.Start(t).URL())
		run(t, "spring7", primary, "failover:("+brokerURL(primary.Node)+")").verify(t, standby.Node)
	})
	t.Run("shared directory", func(t *testing.T) {
		dir, users, free := t.TempDir(), writeClusterUser(t), clustertest.FreeAddresses(t, 2)
		if err := dirlock.CheckFileSystem(dir); err != nil {
			t.Skipf("set TMPDIR to a local file system: %v", err)
		}
		primary, standby := newSharedMember(t, dir, users, free[0], updateFlag), newSharedMember(t, dir, users, free[1], updateFlag)
		primary.start(t)
		primary.AwaitListeners(primary.ports)
		standby.start(t)
		watchBrokers(t, free[0], false)("tcp://"+free[0], "tcp://"+free[1])
		app := run(t, "spring5", primary, "failover:(tcp://"+free[0]+")")
		standby.AwaitListeners(standby.ports)
		app.verify(t, standby.Node)
		watchBrokers(t, free[1], false)("tcp://"+free[1], "tcp://"+free[0])
	})
	t.Run("qpid", func(t *testing.T) {
		primary, standby := startPrimaryAndStandby(t, "--amqp-update-cluster-clients")
		run(t, "qpid2", primary, "failover:("+amqpURL(primary.Node)+")?failover.maxReconnectDelay=500").stop(t, standby.Node)
	})
}

func startPrimaryAndStandby(t *testing.T, args ...string) (primary, standby *member) {
	t.Helper()
	brokers := startCluster(t, args...)
	primary = awaitPrimary(t, brokers)
	return primary, brokers[1-slices.Index(brokers, primary)]
}

// watchBrokers logs in as a failover client. The returned function waits for a list with exactly the given URLs.
func watchBrokers(t *testing.T, address string, secure bool) (awaitList func(urls ...string)) {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	if secure {
		conn = tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
	}
	c, err := openwiretest.Negotiate(conn)
	must(t, err)
	must(t, c.Write(&wire.ConnectionInfo{ConnectionID: wire.ConnectionID(rand.Text()), UserName: clusterUser, Password: clusterPassword, FaultTolerant: true}))
	return func(want ...string) {
		t.Helper()
		var got string
		for deadline := time.Now().Add(harness.StartTimeout); got != strings.Join(want, ","); {
			cmd, err := c.Read(deadline)
			if err != nil {
				t.Fatalf("the latest list is %q, want %q: %v", got, want, err)
			}
			if control, ok := cmd.(*wire.ConnectionControl); ok {
				got = control.ConnectedBrokers
			}
		}
	}
}

func TestBrokerListFollowsTheCluster(t *testing.T) {
	conformanceOnly(t)
	c := harness.StartShards(t, 1, updateFlag)
	home := c.Shards[0]
	primary, standby := brokerURL(home.Primary().Node), brokerURL(home.Standby().Node)
	awaitList := watchBrokers(t, home.Primary().Addr("openwire"), false)
	awaitList(primary, standby)

	other := c.StartShard()
	harness.CLI(t, home.Primary().Node, "shard", "add", "1")
	otherPrimary, otherStandby := brokerURL(other.Primary().Node), brokerURL(other.Standby().Node)
	awaitList(primary, standby, otherPrimary, otherStandby)
	watchBrokers(t, other.Standby().Addr("openwire"), false)(otherPrimary, otherStandby, primary, standby)

	added := home.AddBroker()
	home.AwaitHealthy()
	awaitList(primary, standby, brokerURL(added.Node), otherPrimary, otherStandby)
	added.Kill()
	awaitList(primary, standby, otherPrimary, otherStandby)
	harness.CLI(t, home.Primary().Node, "cluster", "remove", added.Name)
	harness.CLI(t, home.Primary().Node, "shard", "drain", "1")
	awaitList(primary, standby)
}

func TestClientsGetTheAdvertisedAddressOfTheirOwnListener(t *testing.T) {
	conformanceOnly(t)
	cert, key := writeServerCertificate(t)
	config := writeFile(t, "broker.yaml", "listeners: {openwire: {advertise_port: 1}, openwire_tls: {advertise_port: 2}}")
	name := func(m *harness.Member) { m.Args = append(m.Args, "--node-advertise-host", m.Name+".example.org") }
	s := harness.StartShardsWith(t, 1, name, updateFlag, "--config", config, "--tls-cert", cert, "--tls-key", key, "--openwire-tls-listen", ":0").Shards[0]
	primary, standby := s.Primary().Name+".example.org", s.Standby().Name+".example.org"
	watchBrokers(t, s.Standby().Listeners["openwire"], false)("tcp://"+primary+":1", "tcp://"+standby+":1")
	watchBrokers(t, s.Standby().Listeners["openwire_tls"], true)("ssl://"+primary+":2", "ssl://"+standby+":2")
	if !strings.Contains(s.Primary().Log.String(), "the certificate is not valid for the advertised host") {
		t.Error("the broker did not warn about its certificate")
	}
}

func TestClientsMoveToAnAddedShard(t *testing.T) {
	conformanceOnly(t)
	c := harness.StartShards(t, 1, updateFlag, rebalanceFlag)
	home := c.Shards[0].Primary()
	for _, client := range []string{"client5", "client6"} {
		cmd := compile(t, client, "Rebalance.java").command(t.Context(), "Rebalance", "failover:("+brokerURL(c.Shards[0].Standby().Node)+")", client)
		log := new(harness.LogBuffer)
		cmd.Stderr = log
		stdin, err := cmd.StdinPipe()
		must(t, err)
		must(t, cmd.Start())
		defer func() {
			_, _ = io.WriteString(stdin, "\n") // Wait reports an early exit.
			if err := cmd.Wait(); err != nil {
				t.Errorf("%s: %v\n%s", client, err, log)
			}
			if n := queueStats(t, home.Node, "ActiveMQ.DLQ").Enqueued; n > 0 {
				t.Errorf("the clients refused %d duplicates", n)
			}
		}()
	}
	durableClients := func() (byShard [2]int) {
		var list struct {
			Connections []struct {
				ClientID string `json:"client_id"`
				Shard    int
			}
		}
		must(t, home.Get("/api/v1/connections", &list))
		for _, conn := range list.Connections {
			if strings.Contains(conn.ClientID, "-durable-") {
				byShard[conn.Shard]++
			}
		}
		return byShard
	}
	await(t, "the clients to connect", func() bool { return durableClients()[0] == 8 })
	c.StartShard()
	harness.CLI(t, home.Node, "shard", "add", "1")
	await(t, "clients on both shards", func() bool {
		n := durableClients()
		return n[0] > 0 && n[1] > 0 && n[0]+n[1] == 8
	})
}
