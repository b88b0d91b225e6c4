// Package natsapi declares what a cluster needs from its embedded NATS server, which package natsserver provides.
//
// Importing nats-server adds the program's profiles to [net/http.DefaultServeMux]. The cluster's code therefore receives the server
// as a [StartFunc], so that a program that embeds a standalone broker does not link it.
package natsapi

import "net"

// Server is a NATS server without sockets, storage, peers or authentication. Its clients must have their own flow
// control and timeouts.
type Server interface {
	// InProcessConn returns a new client connection.
	InProcessConn() (net.Conn, error)
	// Close stops the server and waits for it to shut down.
	Close()
}

// StartFunc starts a server that accepts messages of up to maxPayload bytes.
type StartFunc func(maxPayload int32) (Server, error)
