// Package link carries calls from the primary of one shard to the primary of another.
//
// [Serve] runs a small embedded NATS server that has no port and no access to the replication log. [Dial] connects to
// that server over a connection that is already authenticated. The dialing side sends calls and notifications, and the
// server sends responses and events.
//
// # Ordering
//
// Each direction of a link is one stream of values encoded with encoding/gob, so both sides ignore struct fields that
// they do not know. The stream is cut into numbered frames of at most 256 KiB, and each frame is one NATS message.
// Values that are written while the previous frame is being sent share the next frame. A missing frame ends the link,
// and a link never reconnects. The server therefore handles a prefix of the requests, in order.
//
// # Flow control
//
// Every frame reports how many bytes of the opposite stream have been decoded. Each side sends 64 KiB to 1 MiB beyond
// that point, depending on the measured speed. That keeps the buffers of NATS small and limits the delay of a ping.
//
// [Link.Call] refuses calls while 8 MiB of requests are unconsumed or 4,096 calls are pending. The operations in
// DialOptions.UsesReserve then have another 1 MiB. The server stops handling requests while 8 MiB of
// responses and events are unsent. Notifications and events are never refused, but they end the link if more than
// DialOptions.MaxUnsentBytes of them are unsent.
//
// # Liveness
//
// The dialing side pings every 500 ms, or every 100 ms while calls are pending. It ends the link 2 s after it sent the
// last ping that got a response. The server closes the link's [Handler] 3 s after it received the last frame. A handler
// can therefore release the link's leases in Close, because the dialing side has already stopped using them.
//
// While ServerOptions.Confirm blocks, the server repeats the latest ping in unconfirmed keep-alive frames. They carry no
// data, and keep the link open but stalled. Confirm must therefore fail eventually, and the dialing side's owner must
// close the connection when it learns of a successor.
//
// The server closes a handler earlier in three cases: the dialing side has said goodbye, the same shard has opened a
// new link, or Serve is stopping. A broken connection is not such a case, because the dialing side may not have noticed
// the break.
package link
