// Package bridge is a plugin that moves messages between this broker and others, to which it connects as an ordinary
// client. It runs on the primary of shard 0.
//
// A remote is another broker, and a link moves a queue, a queue pattern or a topic filter in one direction. A link has one
// flow for each local queue that it currently serves. An outgoing topic link binds a queue of its own to its filter.
//
// # Invariants
//
//   - A message is settled at its source only after its target has confirmed it.
//   - A flow has at most a window of messages that are not settled at their source, so a failure repeats no more. An
//     incoming link can repeat more if the remote exceeds the window, or crashes before it has stored an acknowledgement.
//   - Only an explicit, permanent refusal of one message makes it poison. Any other failure is retried forever, and does not
//     count toward dead-lettering.
//   - A link's state follows from its progress, not from its connection.
package bridge
