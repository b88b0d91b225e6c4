// Package clustertest provides an in-memory replication log with fault injection, and a three-node simulation
// that checks the cluster's safety invariants.
//
// [Server] is the log, and [Conn] is one node's connection to it. A [Gate] simulates pausing and killing a
// process. [Simulate] runs one history from a seed. It must run in a testing/synctest bubble, where hours of
// simulated time take milliseconds.
//
// Random delays have nanosecond resolution, so events rarely coincide and a seed almost always reproduces the
// same history.
package clustertest
