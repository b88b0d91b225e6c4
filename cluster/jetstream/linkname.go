package jetstream

import (
	_ "unsafe" // for go:linkname

	"github.com/nats-io/nats-server/v2/server"
)

// testedVersion is the only NATS release in which the unexported functions below may be called.
//
// Their signatures were copied from that release, and go:linkname does not check them. A program that embeds the broker
// may link another release, in which the signatures differ.
const testedVersion = "2.15.3"

//go:linkname lookupRaftNode github.com/nats-io/nats-server/v2/server.(*Server).lookupRaftNode
func lookupRaftNode(s *server.Server, group string) server.RaftNode

//go:linkname getHash github.com/nats-io/nats-server/v2/server.getHash
func getHash(name string) string

// raftNode returns the NATS object that runs the given Raft group on this server. It returns nil if the group is not
// running here, or if the NATS version is not testedVersion.
//
// Because the result may be nil, use it only to speed up elections and never rely on it for correctness.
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
