// Package push implements the connection handling shared by protocols in which the broker pushes messages
// over a long-lived connection, such as STOMP and MQTT.
//
// A [Server] accepts TCP and WebSocket connections and runs the protocol's [Handler] on each. A [Conn]
// provides login and a write buffer, [Replies] keeps responses in request order, and a [Consumer] delivers
// from a queue while the client has credit. Codecs, sessions, heart-beats and acknowledgement tracking belong
// to the protocol.
//
// # Goroutines
//
// An idle TCP connection has one goroutine, which runs the Handler. Writes and deliveries run on a shared
// worker pool. A Consumer of an empty queue parks a [core.Watch] instead of a goroutine.
//
// # Locking
//
// Each Conn has one mutex, which also guards the protocol's state. Methods whose names end in Locked require
// it; methods that block or call the core must be called without it. The core takes the mutex from callbacks
// while holding its own locks, so never call the core with the mutex held.
package push
