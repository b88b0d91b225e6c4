package natsserver

import (
	"net/url"
	"reflect"
	"time"
	"unsafe"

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

//go:linkname setOpts github.com/nats-io/nats-server/v2/server.(*Server).setOpts
func setOpts(s *server.Server, o *server.Options)

//go:linkname reloadClusterPermissions github.com/nats-io/nats-server/v2/server.(*Server).reloadClusterPermissions
func reloadClusterPermissions(s *server.Server, old *server.RoutePermissions)

//go:linkname diffRoutes github.com/nats-io/nats-server/v2/server.diffRoutes
func diffRoutes(old, new []*url.URL) (add, remove []*url.URL)

//go:linkname applyRoutes github.com/nats-io/nats-server/v2/server.(*routesOption).Apply
func applyRoutes(r *routesOption, s *server.Server)

//go:linkname resetElect github.com/nats-io/nats-server/v2/server.(*raft).resetElectWithLock
func resetElect(raft unsafe.Pointer, delay time.Duration)

// campaignAfter makes a follower start an election after the given delay, by setting its election timer.
//
// NATS has two public methods for starting an election, but neither is suitable. RaftNode.Campaign chooses a random
// delay of up to 800 ms. RaftNode.CampaignImmediately counts the votes of empty replicas, so it can elect a leader that
// lacks records.
func campaignAfter(node server.RaftNode, delay time.Duration) {
	resetElect(reflect.ValueOf(node).UnsafePointer(), delay)
}

// routesOption has the same memory layout as the NATS type of that name.
type routesOption struct{ add, remove []*url.URL }

// applyOptions updates the routes and route permissions of the running server. The old and next options must be
// identical in every other respect.
//
// It avoids the public ReloadOptions method where possible. That method always rebuilds the accounts too, which is a
// data race with JetStream API requests in progress.
func (s *Server) applyOptions(old, next *server.Options) error {
	ns := s.nats()
	if s.o.version != testedVersion {
		return ns.ReloadOptions(next)
	}
	setOpts(ns, next)
	add, remove := diffRoutes(old.Routes, next.Routes)
	applyRoutes(&routesOption{add, remove}, ns)
	if old.Cluster.Permissions != next.Cluster.Permissions {
		reloadClusterPermissions(ns, old.Cluster.Permissions)
	}
	return nil
}

// raftNode returns the NATS object that runs the given Raft group on this server. It returns nil if the group is not
// running here, or if the NATS version is not testedVersion.
//
// Use the object only to speed up elections. Callers must still work correctly when the result is nil.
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
