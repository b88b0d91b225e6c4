package mqtt

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

func TestTrackedConnectionCanBeInspectedAndClosed(t *testing.T) {
	tracked := make(chan plugins.Conn, 1)
	address, _ := listenAndServe(t, "mqtt", func(p *Plugin) {
		p.host.Auth = plugins.Chain{testHooks{}}
		p.host.Track = func(c plugins.Conn) (func(), error) {
			tracked <- c
			return func() { close(tracked) }, nil
		}
	})
	p := dialPeer(t, address)
	must(t, p.connect("v=5 id=a clean user=ann pass=of-ann"))
	must(t, p.write("SUBSCRIBE 1 t:qos=1 $share/g/u; PUBLISH t qos=1 id=1 p=x"))
	_, err := p.await(packets.Publish, testTimeout)
	must(t, err)
	c := <-tracked
	info := c.Info()
	equal(t, "identity", info.Principal.Name+" "+info.ClientID+" "+info.Remote, "ann a "+p.conn.LocalAddr().String())
	equal(t, "counts", [3]int{len(info.Subscriptions), info.Unacked, info.Subscriptions[1].Unacked}, [3]int{2, 1, 1})
	equal(t, "shared queue", info.Subscriptions[0].Queue, "share/g/u")
	c.Close(errors.New("bye"))
	_, err = p.await(packets.Disconnect, testTimeout)
	equal(t, "result", fmt.Sprint(err), fmt.Sprintf("disconnected: 98061f0003%x", "bye"))
	select {
	case <-tracked:
	case <-time.After(testTimeout):
		t.Error("closed connection is still tracked")
	}
}

func TestLoginTimeoutIsReportedAsServerUnavailable(t *testing.T) {
	address, _ := listenAndServe(t, "mqtt", func(p *Plugin) { p.host.Auth = plugins.Chain{testHooks{}} })
	p := dialPeer(t, address)
	must(t, p.write("CONNECT v=4 id=a clean user=slow pass=x"))
	connack, err := io.ReadAll(io.LimitReader(p.conn, 4))
	must(t, err)
	equal(t, "CONNACK", fmt.Sprintf("%x", connack), "20020003")
}

func TestValidateRejectsMalformedDenyFilter(t *testing.T) {
	c := defaultConfig()
	c.DenySubscribe = []string{"a/#", "internal#"}
	if err := c.Validate(); err == nil || !strings.HasPrefix(err.Error(), `mqtt.deny_subscribe: "internal#"`) {
		t.Errorf("Validate returned %v, want an error that names the invalid filter internal#", err)
	}
}

// testHooks is an authenticator and interceptor for tests.
//   - A user's password is "of-" followed by the user name, such as "of-ann".
//   - A user named like "ann@staff" is in the group "staff".
//   - Logging in as "slow" times out.
//   - Publishing a message with the body "reject" or "panic" fails.
type testHooks struct{}

func (testHooks) Authenticate(_ context.Context, c plugins.Credentials) (core.Principal, error) {
	if c.User == "slow" {
		return core.Principal{}, context.DeadlineExceeded
	}
	if c.Password != "of-"+c.User {
		return core.Principal{}, plugins.ErrUnauthenticated
	}
	return core.Principal{Name: c.User, Groups: strings.Split(c.User, "@")[1:]}, nil
}

func (testHooks) BeforePublish(_ context.Context, _ core.Principal, _ *core.Target, m *core.Message) error {
	switch string(m.Body) {
	case "reject":
		return errors.New("bad body")
	case "panic":
		panic("test")
	case "slow":
		time.Sleep(10 * time.Second)
	}
	return nil
}
