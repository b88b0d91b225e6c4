// Package messaging implements the commands for queues, topics, messages, tasks and schedules, and for the connections,
// sessions and bridges that use them.
package messaging
