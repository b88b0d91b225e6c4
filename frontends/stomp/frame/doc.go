// Package frame reads and writes STOMP 1.0, 1.1 and 1.2 frames.
//
// A Reader enforces its limits incrementally: beyond a small initial buffer, it allocates at most twice the
// bytes that the peer has actually sent. Frames alias that buffer and are valid until the next Read. The
// Append functions encode into the caller's buffer, so many frames can be sent in one write.
//
// A Reader is not safe for concurrent use.
package frame
