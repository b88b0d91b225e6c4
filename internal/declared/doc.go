// Package declared holds the rule for what leaves the configuration.
//
// The store remembers the entries that the configuration declared last, such as a queue's retention or a binding. An
// entry that has left its section is undone, unless someone has changed it by command. If its absence may be an
// accident, it is left over until an operator confirms a reload.
//
// This package does no I/O. Each [Section] examines and changes its own part of the broker, and package node runs them.
package declared
