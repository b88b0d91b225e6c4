// Package admin serves health checks, metrics, the web console and the REST API under /api/v1.
//
// It uses net/http and is not on the message path of any other frontend. A [Server] is safe for concurrent
// use; call [Server.Serve] once per listener.
//
// # Clusters
//
// The server runs as long as the node, but has an engine only while the node is the primary; see
// [Server.SetEngine]. Without an engine, requests that need one are relayed to the primary, at most one hop.
// Node, backup, cluster and plugin routes are always served locally.
//
// # Limits and security
//
//   - Headers, bodies, response sizes, waits and connections are all bounded.
//   - A slow client cannot keep the primary from stepping down. A request acquires the engine only after its body has
//     been read, and releases it before the response is sent.
//   - Cross-origin writes are rejected.
//   - A listener on loopback or without authentication checks the Host header to prevent DNS rebinding.
//   - Every route declares the role that it needs; see adminapi. A relayed request is authorized on both nodes.
package admin
