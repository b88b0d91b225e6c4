// Package demo implements "broker cluster demo", which runs a cluster of child processes on one machine.
package demo
