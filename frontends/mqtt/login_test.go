package mqtt

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

// heldLogins is an authenticator that accepts every client. If the password is "held", the login blocks until the test
// releases it or its context is canceled.
type heldLogins struct{ entered, release chan struct{} }

func (h heldLogins) Authenticate(ctx context.Context, c plugins.Credentials) (core.Principal, error) {
	if c.Password == "held" {
		close(h.entered)
		select {
		case <-h.release:
		case <-ctx.Done():
		}
	}
	return core.Principal{Name: c.User}, nil
}

// holdLogin starts a server and sends it a CONNECT with the client ID "a". Authentication blocks until the caller
// closes the returned release channel.
func holdLogin(t *testing.T, options string) (address string, p *peer, release chan struct{}) {
	h := heldLogins{make(chan struct{}), make(chan struct{})}
	address, _ = listenAndServe(t, "mqtt", func(p *Plugin) { p.host.Auth, p.host.AuthRequired = h, func() bool { return true } })
	p = dialPeer(t, address)
	must(t, p.write("CONNECT v=5 id=a clean user=ann pass=held "+options))
	<-h.entered
	return address, p, h.release
}

func expectConnack(t *testing.T, p *peer, want string) {
	t.Helper()
	ack, err := p.await(packets.Connack, testTimeout)
	must(t, err)
	equal(t, "CONNACK", fmt.Sprintf("%#x", ack.ReasonCode), want)
}

func TestLateLoginDoesNotDisplaceNewerConnection(t *testing.T) {
	address, old, release := holdLogin(t, "")
	live := dialPeer(t, address)
	must(t, live.connect("v=5 id=a clean user=ann pass=x"))
	close(release)
	expectConnack(t, old, "0x88")
	must(t, live.write("PINGREQ"))
	_, err := live.await(packets.Pingresp, testTimeout)
	must(t, err)
}

func TestAbandonedLoginDoesNotRegisterItsWill(t *testing.T) {
	_, p, _ := holdLogin(t, "will=status")
	must(t, p.write("SUBSCRIBE 1 t"))
	must(t, p.conn.(*net.TCPConn).CloseWrite())
	expectConnack(t, p, "0x88")
}

func TestPacketsSentDuringSlowLoginAreExecuted(t *testing.T) {
	_, p, release := holdLogin(t, "")
	must(t, p.write("SUBSCRIBE 1 t; PUBLISH t p=x"))
	time.Sleep(50 * time.Millisecond) // give the server time to read these packets while the login is still blocked
	close(release)
	_, err := p.await(packets.Publish, testTimeout)
	must(t, err)
}
