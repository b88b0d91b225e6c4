// Package router spreads queues over several shards. A shard is a primary with its standbys and its own log. Each
// primary runs one [Router] per term, which implements core.Router and calls the other primaries over package link.
// Requests travel between shards; stored messages never do.
//
// # The catalog
//
// Shard 0, the home shard, owns the list of shards and the catalog entry of every queue. It copies both to all other
// shards, so a router finds a queue's partitions without a call and keeps working while the home shard is down. Topics,
// internal queues and records exist only on the home shard.
//
// # Terms
//
// Package core defines partitions, placements, catalog entries and claims. In addition:
//
//   - The route of a queue, core.Route, says where its partitions are. It always comes from the catalog.
//   - A shard takes sends for a queue if it is listed in the queue's settings.Placement.Sends.
//   - A refusal is an error that proves that the shard has applied nothing.
//   - A send is diverted if it goes to another partition after a refusal. It is offloaded if it skips the local
//     partition because that partition is slow.
//   - A held call was refused by a stopping primary, and waits to be repeated on the next link.
//   - A shard is suspended if it lacks writes that another shard has seen it make. It then counts as down.
//   - A peer is another shard that this router calls. A peer is usable while its link is open and not stalled.
//   - A conn is the calling side of a link, and an inbound is the serving side.
//
// # Reading order
//
//   - methods.go lists the calls between shards. call.go makes them, peer.go keeps the links that carry them, and
//     inbound.go serves them.
//   - publish.go, receive.go and settle.go follow the path of a message.
//   - chain.go stops a connection's publishes after a refusal. verdict.go waits until a shard has accepted or refused a
//     call. load.go decides when to offload a send.
//   - handover.go ends the links to a primary during a planned handover. stepdown.go holds and repeats the calls that a
//     primary refuses when it stops for another reason.
//   - watch.go, session.go and subscribers.go hold the state that a consumer has on another shard.
//   - transaction.go commits a transaction on the shard that shape.go chooses. producers.go moves the history that
//     deduplicates a producer's messages.
//   - queues.go finds, creates and changes queues. home.go sends the operations on bindings, retained messages and
//     records to the home shard.
//   - place.go chooses a queue's shards, catalog.go and copier.go distribute the result, and shards.go adds shards.
//   - stamp.go and identity.go detect that a shard has returned empty or older, and confirm.go makes it resume.
//   - drain.go removes shards, and status.go and monitor.go describe them.
//   - backlog.go counts, purges and lists the messages in all partitions of a queue, and move.go redrives them.
//   - claims.go sends claims, such as client IDs, to the home shard. directory.go copies the announced ones back.
//
// # Invariants
//
//   - Only the commit of the shard that stores a message acknowledges it. A router stores no messages.
//   - A call is repeated on another shard only if it was refused. If its outcome is unknown, the client is told.
//   - No receive waits for messages on another shard. A consumer waits on a watch, and then receives from one partition.
//   - Session leases on another shard belong to the link. The session is interrupted before that shard releases them.
//   - The messages of a deleted queue never join a later queue of its name without being reported first.
//   - A suspended shard neither serves nor changes its own messages, and does not change the catalog of another shard.
//
// # Locks
//
// The engine takes catalog.mu and copier.mu while it holds its own locks, so never call the engine with either of them.
// With conn.mu held, the router calls only accessors such as core.Owner.Released, and the "failed" callback of
// ReleaseOwner. Lock conn.mu before a core.PublishChain.
//
// These locks are held while calling the engine: Router.gate, servedWatch.mu, shardList.mu, mover.mu,
// catalog.takingBack and partitionCount.mu.
package router
