package node_test

import (
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/testing/tier"
)

func externalAddress(t *testing.T) string {
	addrs, err := net.InterfaceAddrs()
	noError(t, err)
	for _, addr := range addrs {
		if network, ok := addr.(*net.IPNet); ok && network.IP.To4() != nil && !network.IP.IsLoopback() {
			return network.IP.String()
		}
	}
	t.Skip("this machine has only loopback addresses")
	return ""
}

func TestAClusterWithoutCredentialsRefusesOtherMachinesWhateverItsFiles(t *testing.T) {
	tier.Integration(t)
	external := externalAddress(t)
	c := startCluster(t)
	c.send(c.primary(), "private")
	public := broker.Edit(func(s *configs.Config) {
		noError(t, s.Set("users", "[{name: ann, password: secret}]"))
		noError(t, s.Set("stomp.listen", "0.0.0.0:0"))
		noError(t, s.Set("sqs.access_keys", "[{id: ann, secret: secret}]"))
		noError(t, s.Set("sqs.listen", "0.0.0.0:0"))
	})
	c.perNode = []broker.Option{public, public}
	for i := range 2 {
		c.stop(i)
		c.start(i)
		awaitAdmin(t, c.nodes[i], "/readyz", 200, "")
	}
	for _, test := range []struct{ listener, request, response string }{
		{"stomp", "CONNECT\n\n\x00DISCONNECT\n\n\x00", "CONNECTED"},
		{"sqs", "GET /?Action=ListQueues HTTP/1.0\r\nHost: localhost\r\n\r\n", "ListQueuesResult"},
	} {
		for _, node := range c.nodes[:2] {
			for host, want := range map[string]bool{"127.0.0.1": true, external: false} {
				_, port, _ := net.SplitHostPort(node.Addr(test.listener))
				conn, err := net.Dial("tcp", net.JoinHostPort(host, port))
				noError(t, err)
				noError(t, conn.SetDeadline(time.Now().Add(time.Minute)))
				_, _ = io.WriteString(conn, test.request) // fails if the connection was refused
				response, _ := io.ReadAll(conn)
				conn.Close()
				if strings.Contains(string(response), test.response) != want {
					t.Errorf("%s through %s: got %q, want a response: %t", test.listener, host, response, want)
				}
			}
		}
	}
}
