package jetstream

import (
	_ "unsafe" // for go:linkname

	"github.com/nats-io/nats-server/v2/server"
)

// testedVersion is the NATS release whose unexported functions this file was checked against. A program that
// embeds the broker can select another one, and the linker does not compare signatures.
const testedVersion = "2.15.3"

//go:linkname lookupRaftNode github.com/nats-io/nats-server/v2/server.(*Server).lookupRaftNode
func lookupRaftNode(s *server.Server, group string) server.RaftNode

//go:linkname getHash github.com/nats-io/nats-server/v2/server.getHash
func getHash(name string) string

// raftNode returns the server's node in a Raft group. It returns nil if there is none or the NATS version is
// untested, so only the speed of elections may depend on it.
func (s *Server) raftNode(group string) server.RaftNode {
	if s.o.version != testedVersion {
		return nil
	}
	return lookupRaftNode(s.nats(), group)
}

// peerID returns the Raft ID for a server name, or "" if the NATS version is untested.
func (s *Server) peerID(name string) string {
	if s.o.version != testedVersion {
		return ""
	}
	return getHash(name)
}
