package mqtt

import (
	"context"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/internal/testing/mqtttest"
)

func dialWebSocket(t *testing.T, address string) *websocket.Conn {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ws, res, err := websocket.Dial(ctx, "ws://"+address+"/any/path", &websocket.DialOptions{Subprotocols: []string{"mqtt"}})
	if err != nil {
		t.Fatal(err)
	}
	if got := res.Header.Get("Sec-WebSocket-Protocol"); got != "mqtt" {
		t.Errorf("negotiated subprotocol = %q, want mqtt (MQTT-6.0.0-4)", got)
	}
	t.Cleanup(func() { _ = ws.CloseNow() })
	return ws
}

// A WebSocket message may hold part of an MQTT packet or several packets. The broker must not depend on the boundaries.
func TestWebSocket(t *testing.T) {
	address, _ := listenAndServe(t, "mqtt_ws")
	ws := dialWebSocket(t, address)
	p := newPeer(websocket.NetConn(t.Context(), ws, websocket.MessageBinary))
	if err := p.connect("v=5 id=w clean"); err != nil {
		t.Fatal(err)
	}
	version := byte(5)
	b, err := mqtttest.Encode("SUBSCRIBE 1 t:qos=1; PUBLISH t qos=1 id=1 p=hello", &version)
	if err != nil {
		t.Fatal(err)
	}
	for i := range b { // send one byte per WebSocket message (MQTT-6.0.0-2)
		if _, err := p.conn.Write(b[i : i+1]); err != nil {
			t.Fatal(err)
		}
	}
	if pk, err := p.await(packets.Publish, time.Minute); err != nil || string(pk.Payload) != "hello" {
		t.Errorf("received payload %q, error %v; want hello", pk.Payload, err)
	}
}

// MQTT over WebSocket must use binary messages, so a text message closes the connection (MQTT-6.0.0-1).
func TestWebSocketTextCloses(t *testing.T) {
	address, _ := listenAndServe(t, "mqtt_ws")
	ws := dialWebSocket(t, address)
	if err := ws.Write(t.Context(), websocket.MessageText, []byte("\x10\x0e\x00\x04MQTT\x04\x02\x00\x00\x00\x02ab")); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, _, err := ws.Read(ctx); websocket.CloseStatus(err) != websocket.StatusUnsupportedData {
		t.Errorf("got %v, want WebSocket close status 1003 (unsupported data)", err)
	}
}

// A WebSocket client stops reading, so the server's write to it blocks. A new connection then logs in with the same
// client ID, and must not have to wait for that write.
//
// The server's write timeout is longer than the test's own timeout. If the login did wait for the blocked write, the
// test would therefore fail.
func TestTakeoverOfStalledWebSocket(t *testing.T) {
	address, s := listenAndServe(t, "mqtt_ws")
	connect := func(ws *websocket.Conn, id string) *peer {
		ws.SetReadLimit(-1)
		p := newPeer(websocket.NetConn(t.Context(), ws, websocket.MessageBinary))
		if err := p.connect("v=5 id=" + id + " expiry=60"); err != nil {
			t.Fatal(err)
		}
		return p
	}
	stuck := connect(dialWebSocket(t, address), "a")
	if err := stuck.write("SUBSCRIBE 1 t"); err != nil {
		t.Fatal(err)
	}
	if _, err := stuck.await(packets.Suback, testTimeout); err != nil {
		t.Fatal(err)
	}
	publisher := connect(dialWebSocket(t, address), "b")
	for range 16 { // enough to fill the socket buffers
		if err := publisher.write("PUBLISH t big=1000000"); err != nil {
			t.Fatal(err)
		}
	}
	if err := publisher.publish("u", nil); err != nil {
		t.Fatal(err)
	}
	connect(dialWebSocket(t, address), "a")
	for deadline := time.Now().Add(testTimeout); s.traffic.Sockets() > 2; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the replaced connection is still open")
		}
	}
}
