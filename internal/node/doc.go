// Package node assembles storage, the queue engine, the cluster, the admin API and plugins into a running node.
// It knows protocols only through the plugin API.
//
// Sockets, plugins and the admin server live as long as the node. The engine and the frontends' Serve calls
// live for one term: a standalone node has a single term, and a cluster node has one per promotion.
//
// On shutdown the frontends drain first, so that the admin API can report the drain. The engine then commits
// the work it has accepted, and finally the plugins and the store are closed.
package node
