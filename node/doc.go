// Package node assembles storage, the queue engine, the cluster, the admin API and plugins into a running node. It
// knows protocols only through the plugin API.
//
// Sockets, plugins and the admin server live as long as the node.
//
// The engine and the frontends run for one term, which is a period in which the node serves clients. A standalone node
// has a single term. A cluster node starts a new term each time it becomes the primary.
//
// Shutdown has three steps:
//  1. The frontends finish their pending requests. The admin API stays up to report that the node is draining.
//  2. The engine commits the work that it has accepted.
//  3. The plugins and the store are closed.
package node
