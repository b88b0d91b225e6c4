// Package router spreads queues over several shards. A shard is a primary with its standbys and its own log. Each
// primary runs one [Router] per term, which implements core.Router and calls the other primaries over package link.
// Requests travel between shards; stored messages never do.
//
// # The catalog
//
// Shard 0, the home shard, owns the list of shards and the definition of every queue. It copies both to all other
// shards, so a router finds a queue's partitions without a call and keeps working while the home shard is down. Topics,
// internal queues and records exist only on the home shard.
//
// # Reading order
//
//   - call.go defines calls, peer.go keeps the links that carry them, and inbound.go serves them.
//   - publish.go, receive.go and settle.go follow the path of a message. watch.go, session.go and subscribers.go hold
//     the state that a consumer has on another shard.
//   - transaction.go commits a transaction on the shard that shape.go chooses. producers.go moves the history that
//     deduplicates a producer's messages.
//   - place.go chooses a queue's shards, catalog.go and copier.go distribute the result, and shards.go adds shards.
//   - drain.go removes shards, and status.go describes them.
//   - backlog.go counts, purges and lists the messages in all partitions of a queue, and move.go redrives them.
//   - claims.go forwards claims, such as client IDs, to the home shard. directory.go copies the announced ones back.
//
// # Invariants
//
//   - Only the commit of the shard that stores a message acknowledges it. A router stores no messages.
//   - A call is repeated on another shard only if it was refused. If its outcome is unknown, the client is told.
//   - No receive waits on another shard. A consumer waits on a watch, and then receives from one partition.
//   - Session leases on another shard belong to the link. The session is interrupted before that shard releases them.
//   - A queue's name becomes free only when every partition has been deleted.
//
// # Locks
//
// The locks of this package are never held while calling the engine or a client's callback, except for Router.gate,
// servedWatch.mu and the locks that serialize changes to a record.
package router
