package node_test

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/plugins"
)

func getAdmin[T any](t *testing.T, n *broker.Node, path string) (out T) {
	t.Helper()
	if status, body := callAdmin(t, n, "GET", "/api/v1/"+path, ""); status != 200 || json.Unmarshal([]byte(body), &out) != nil {
		t.Fatalf("GET %s = %d %s", path, status, body)
	}
	return out
}

func deleteAdmin(t *testing.T, n *broker.Node, path string, want int) {
	t.Helper()
	if status, body := callAdmin(t, n, "DELETE", "/api/v1/"+path, ""); status != want {
		t.Fatalf("DELETE %s = %d %s, want %d", path, status, body, want)
	}
}

// wireClient exchanges raw bytes with a listener.
type wireClient struct {
	net.Conn
	t      *testing.T
	reader *bufio.Reader
}

func dialWire(t *testing.T, address string) *wireClient {
	t.Helper()
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	return newWireClient(t, c)
}

func newWireClient(t *testing.T, c net.Conn) *wireClient {
	t.Cleanup(func() { _ = c.Close() })
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	return &wireClient{c, t, bufio.NewReader(c)}
}

// exchange sends a request, which may be empty, and reads until the expected text has arrived.
func (c *wireClient) exchange(request, want string) *wireClient {
	c.t.Helper()
	_, _ = io.WriteString(c, request) // if this fails, so will the read
	for got := []byte{}; !strings.HasSuffix(string(got), want); {
		b, err := c.reader.ReadByte()
		if err != nil {
			c.t.Fatalf("received %q before the read failed with %v, want %q", got, err, want)
		}
		got = append(got, b)
	}
	return c
}

func (c *wireClient) awaitClose() {
	c.t.Helper()
	if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
		c.t.Fatal("the connection is still open")
	}
	_ = c.Close()
}

// runWithUsers starts a node with the users ann and bob, who may use topics and the queue "orders".
func runWithUsers(t *testing.T) (n *broker.Node, usersFile string) {
	usersFile, acl := filepath.Join(t.TempDir(), "users"), filepath.Join(t.TempDir(), "acl")
	writeUsers(t, usersFile, "ann", "p", "bob", "p")
	const rules = "topic readwrite #\nqueue readwrite orders\n"
	if err := os.WriteFile(acl, []byte("user ann\n"+rules+"user bob\n"+rules), 0o600); err != nil {
		t.Fatal(err)
	}
	n = run(t, broker.WithFrontends("stomp", "mqtt"), broker.Set("users_file", usersFile), broker.Set("acl_file", acl))
	callAdmin(t, n, "POST", "/api/v1/queues", `{"name":"orders"}`)
	return n, usersFile
}

func stompAs(t *testing.T, n *broker.Node, user, clientID string) *wireClient {
	t.Helper()
	return dialWire(t, n.Addr("stomp")).exchange("CONNECT\naccept-version:1.2\npasscode:p\nlogin:"+user+"\nclient-id:"+clientID+"\n\n\x00", "CONNECTED")
}

// mqttAs opens a new persistent session and expects a CONNACK with the given code. The packet's lengths are hard-coded,
// so the user name and the client ID must each have three letters.
func mqttAs(t *testing.T, n *broker.Node, user, clientID, code string) *wireClient {
	t.Helper()
	connect := "\x10\x17\x00\x04MQTT\x04\xc0\x00\x00\x00\x03" + clientID + "\x00\x03" + user + "\x00\x01p"
	return dialWire(t, n.Addr("mqtt")).exchange(connect, "\x20\x02\x00"+code)
}

const (
	mqttSubscribeQoS1 = "\x82\x06\x00\x01\x00\x01t\x01"
	mqttGrantedQoS1   = "\x90\x03\x00\x01\x01"
	durableSubscribe  = "SUBSCRIBE\nid:1\ndestination:/topic/t\ndurable-subscription-name:s\nack:client\nprefetch-count:1\nreceipt:r\n\n\x00"
)

func TestDisconnectingAStuckConsumerRequeuesItsMessages(t *testing.T) {
	n, _ := runWithUsers(t)
	other := stompAs(t, n, "bob", "").exchange("SEND\ndestination:/queue/orders\nreceipt:r\n\nhello\x00", "RECEIPT")
	stuck := stompAs(t, n, "ann", "").exchange("SUBSCRIBE\nid:1\ndestination:/queue/orders\nack:client\nprefetch-count:50\n\n\x00", "hello")
	awaitAdmin(t, n, "/api/v1/queues/orders", 200, `"consumers":1`)
	awaitAdmin(t, n, "/api/v1/queues/missing/consumers", 404, "no_queue")
	list := getAdmin[adminapi.ConnectionList](t, n, "queues/orders/consumers").Connections
	if len(list) != 1 || list[0].User != "ann" || list[0].Consumers[0] != (adminapi.Consumer{Queue: "orders", Prefetch: 50, Unacked: 1}) {
		t.Fatalf("consumers = %+v, want only ann's subscription", list)
	}
	for _, query := range []string{"", "?user=", "?protocol=stomp&usr=ann", "?protocol=stomp&user=%zz"} {
		deleteAdmin(t, n, "connections"+query, 400)
	}
	deleteAdmin(t, n, fmt.Sprint("connections/", list[0].ID), 204)
	deleteAdmin(t, n, fmt.Sprint("connections/", list[0].ID), 404)
	stuck.exchange("", "disconnected by an operator").awaitClose()
	other.exchange("SUBSCRIBE\nid:1\ndestination:/queue/orders\n\n\x00", "hello")
	deleteAdmin(t, n, "connections?user=bob", 200)
	other.awaitClose()
}

func TestDeletingASessionEndsOnlyThatUsersSession(t *testing.T) {
	n, _ := runWithUsers(t)
	for i := range 8 {
		subscribed, online, route := i&1 != 0, i&2 != 0, []string{"sessions", "queues"}[i/4]
		id := fmt.Sprint("id", i)
		ann := mqttAs(t, n, "ann", id, "\x00")
		if subscribed {
			ann.exchange(mqttSubscribeQoS1, mqttGrantedQoS1)
		}
		if !online {
			_ = ann.Close()
		}
		awaitAdmin(t, n, "/api/v1/sessions?user=ann", 200, fmt.Sprintf(`"client_id":%q,"connected":%t`, id, online))
		bob := mqttAs(t, n, "bob", id, "\x00")
		deleteAdmin(t, n, route+"/mqtt%2Fann%2F"+id, 204)
		deleteAdmin(t, n, route+"/mqtt%2Fann%2F"+id, 404)
		ann.awaitClose()
		bob.exchange(mqttSubscribeQoS1, mqttGrantedQoS1)
	}
}

func TestSessionsAreListedApartFromQueues(t *testing.T) {
	n, _ := runWithUsers(t)
	// ann connects first with the client ID "app". bob must still be able to use the same client ID.
	stompAs(t, n, "ann", "app")
	durable := stompAs(t, n, "bob", "app").exchange(durableSubscribe, "RECEIPT")
	for _, id := range []string{"one", "two"} {
		mqttAs(t, n, "ann", id, "\x00").exchange(mqttSubscribeQoS1, mqttGrantedQoS1)
	}
	durable.exchange("SEND\ndestination:/topic/t\n\nhello\x00", "hello")
	var got []string
	for after, more := "", true; more; more = after != "" {
		page := getAdmin[adminapi.SessionList](t, n, "sessions?limit=1&after="+after)
		s := page.Sessions[0]
		got, after = append(got, fmt.Sprintf("%s %s %s %v %d", s.ID, s.User, s.ClientID, s.Topics, s.Messages)), page.Next
	}
	if want := []string{"dsub/bob/app/s bob app [t] 1", "mqtt/ann/one ann one [t] 1", "mqtt/ann/two ann two [t] 1"}; !slices.Equal(got, want) {
		t.Errorf("sessions = %q, want %q", got, want)
	}
	for query, first := range map[string]string{"": "orders", "limit=1": "orders", "internal=true": "dsub/bob/app/s", "prefix=mqtt/": "mqtt/ann/one"} {
		awaitAdmin(t, n, "/api/v1/queues?"+query, 200, `"queues":[{"name":"`+first)
	}
	awaitAdmin(t, n, "/api/v1/sessions?search=ANN&sort=messages&reverse=true", 200, `"sessions":[{"id":"mqtt/ann/two"`)
	awaitAdmin(t, n, "/api/v1/overview", 200, `"queues":1,"internal_queues":3`)
	deleteAdmin(t, n, "sessions/orders", 404)
	deleteAdmin(t, n, "sessions/dsub/bob/app/s", 204)
	durable.exchange("", "Queue was deleted").awaitClose()
	awaitAdmin(t, n, "/api/v1/sessions?protocol=stomp", 200, `"sessions":[]`)
}

func TestReloadDisconnectsOnlyRemovedUsers(t *testing.T) {
	n, file := runWithUsers(t)
	annSTOMP, annMQTT, bob := stompAs(t, n, "ann", ""), mqttAs(t, n, "ann", "dev", "\x00"), stompAs(t, n, "bob", "app")
	users, err := os.ReadFile(file)
	_, rest, _ := strings.Cut(string(users), "\n")
	if err := errors.Join(err, os.WriteFile(file, []byte(rest), 0o600), n.Reload(n.Config())); err != nil {
		t.Fatal(err)
	}
	annSTOMP.exchange("", "Access refused").awaitClose()
	annMQTT.awaitClose()
	bob.exchange(durableSubscribe, "RECEIPT")
}

// principalConn is a fake connection with a fixed principal. The node's reason for closing it is sent on a channel.
type principalConn struct {
	principal core.Principal
	closed    chan error
}

func (c principalConn) Info() plugins.ConnInfo { return plugins.ConnInfo{Principal: c.principal} }
func (c principalConn) Close(reason error)     { c.closed <- reason }

func TestConnectionsEndWithTheirCredentials(t *testing.T) {
	a := newFake("a")
	n := run(t, broker.WithPlugins(a))
	track := func(p core.Principal) chan error {
		c := principalConn{p, make(chan error, 2)}
		if _, err := a.host.Track(c); err != nil {
			c.closed <- err
		}
		return c.closed
	}
	valid := true
	user := core.Principal{Valid: func() bool { return valid }}
	before, unaffected := track(user), track(core.Principal{Expires: time.Now().Add(time.Hour).UnixMilli()})
	valid = false
	if err := n.Reload(n.Config()); err != nil {
		t.Fatal(err)
	}
	for closed, want := range map[chan error]error{
		before:      plugins.ErrCredentialsRevoked,
		track(user): plugins.ErrCredentialsRevoked, // logged in before the reload, tracked after it
		track(core.Principal{Expires: time.Now().UnixMilli() + 50}): plugins.ErrCredentialsExpired,
	} {
		select {
		case got := <-closed:
			wantError(t, got, want.Error())
		case <-time.After(time.Minute):
			t.Fatalf("a connection was not closed with %q", want)
		}
	}
	if len(unaffected) > 0 {
		t.Errorf("a connection with valid credentials was closed: %v", <-unaffected)
	}
}
