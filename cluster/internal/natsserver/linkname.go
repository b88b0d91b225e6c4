package natsserver

import (
	"net"
	"net/url"
	"reflect"
	"slices"
	"time"
	"unsafe"

	"github.com/nats-io/nats-server/v2/server"
)

// testedVersion is the only NATS release in which the unexported functions below may be called.
//
// Their signatures were copied from that release, and go:linkname does not check them. A program that embeds the broker
// may link another release, in which the signatures differ, so Start refuses any other. ADR 10 lists the changes
// to NATS that would remove this restriction.
const testedVersion = "2.15.3"

// The figures below were measured on a busy two-core machine. To repeat a measurement, run the named benchmark as in
// "go test -run XXX -bench Election -benchtime 10x". Its "public" case uses the public API instead.

// lookupRaftNode is the only way to start an election on a follower. The public API can only make a running leader step
// down.
//
// In BenchmarkElection, a crashed leader is replaced after a median of 135 ms. Without this function it takes 4.6 s,
// which is longer than the primary's lease.
//
//go:linkname lookupRaftNode github.com/nats-io/nats-server/v2/server.(*Server).lookupRaftNode
func lookupRaftNode(s *server.Server, group string) server.RaftNode

// setOpts, applyRoutes and reloadClusterPermissions are the three steps of the public ReloadOptions method that a change
// of routes needs. ReloadOptions also rebuilds the accounts every time, which is a data race with JetStream API requests
// in progress. With -race and -benchtime 200x, BenchmarkReload/public fails: configureAccounts writes a value that
// setupResponseServiceImport reads while it handles a request.
//
// Without the race detector, that benchmark shows only the extra work: reloading three servers takes 18 ms instead of
// 5 ms, and none of 2,900 concurrent requests fails. Remove the three functions once NATS no longer has the race.
//
//go:linkname setOpts github.com/nats-io/nats-server/v2/server.(*Server).setOpts
func setOpts(s *server.Server, o *server.Options)

// applyRoutes connects to added routes and closes removed ones. See setOpts for the reason.
//
//go:linkname applyRoutes github.com/nats-io/nats-server/v2/server.(*routesOption).Apply
func applyRoutes(r *routesOption, s *server.Server)

// reloadClusterPermissions applies changed permissions to the open routes. See setOpts for the reason.
//
//go:linkname reloadClusterPermissions github.com/nats-io/nats-server/v2/server.(*Server).reloadClusterPermissions
func reloadClusterPermissions(s *server.Server, old *server.RoutePermissions)

// resetElect sets a Raft node's election timer. Neither public alternative is suitable:
//   - RaftNode.Campaign waits for a random time of 100 to 800 ms. With campaignAfter changed to call it,
//     BenchmarkElection reports a median of 323 ms instead of 135 ms, and a maximum of 479 ms instead of 185 ms.
//   - RaftNode.CampaignImmediately counts the votes of empty replicas, so it can elect a leader that lacks records.
//
//go:linkname resetElect github.com/nats-io/nats-server/v2/server.(*raft).resetElectWithLock
func resetElect(raft unsafe.Pointer, delay time.Duration)

// campaignAfter makes a follower start an election after the given delay.
func campaignAfter(node server.RaftNode, delay time.Duration) {
	resetElect(reflect.ValueOf(node).UnsafePointer(), delay)
}

// accountStreams, streamStore and field give dirSyncer access to the objects that write the log's files. NATS has no
// option to sync the directory of a new block.
//
//go:linkname accountStreams github.com/nats-io/nats-server/v2/server.(*Account).streams
func accountStreams(a *server.Account) []unsafe.Pointer

//go:linkname streamStore github.com/nats-io/nats-server/v2/server.(*stream).Store
func streamStore(stream unsafe.Pointer) server.StreamStore

// createRoute makes NATS serve an accepted connection from another server. It returns nil if it has closed the
// connection. NATS has no option to pass a listener or to limit handshakes: 3,000 unfinished ones take over 200 MiB.
//
//go:linkname createRoute github.com/nats-io/nats-server/v2/server.(*Server).createRoute
func createRoute(
	s *server.Server, conn net.Conn, solicited *url.URL, kind server.RouteType, gossip byte, account string,
) unsafe.Pointer

// field returns the address of an unexported field of the struct that p points to. The field must have type T.
func field[T any](p any, name string) *T {
	return (*T)(reflect.ValueOf(p).Elem().FieldByName(name).Addr().UnsafePointer())
}

// routesOption has the same memory layout as the NATS type of that name.
type routesOption struct{ add, remove []*url.URL }

// applyOptions updates the routes and route permissions of the running server. The old and next options must be
// identical in every other respect.
func (s *Server) applyOptions(old, next *server.Options) {
	ns := s.nats()
	setOpts(ns, next)
	applyRoutes(&routesOption{add: without(next.Routes, old.Routes), remove: without(old.Routes, next.Routes)}, ns)
	if old.Cluster.Permissions != next.Cluster.Permissions {
		reloadClusterPermissions(ns, old.Cluster.Permissions)
	}
}

// without returns the routes that are not among the excluded ones.
func without(routes, excluded []*url.URL) []*url.URL {
	return slices.DeleteFunc(slices.Clone(routes), func(route *url.URL) bool {
		return slices.ContainsFunc(excluded, func(e *url.URL) bool { return e.String() == route.String() })
	})
}

// raftNode returns the NATS object that runs the given Raft group on this server. It returns nil if the group is not
// running here.
func (s *Server) raftNode(group string) server.RaftNode {
	return lookupRaftNode(s.nats(), group)
}
