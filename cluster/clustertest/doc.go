// Package clustertest provides an in-memory replication log with fault injection, and a three-node simulation
// that checks the cluster's safety invariants.
//
// [Server] is the log, and [Conn] is one node's connection to it. A [Gate] simulates pausing and killing a process.
// [Simulate] runs one simulation, called a history, whose faults and operations are chosen from a random seed. Simulate
// must run in a testing/synctest bubble, where hours of simulated time take milliseconds.
//
// Running a seed again almost always reproduces the same history. Only events at the same simulated instant can change
// their order, and these are rare because random delays have nanosecond resolution.
package clustertest
