// Package frame reads and writes STOMP 1.0, 1.1 and 1.2 frames.
//
// A Reader checks its limits as bytes arrive. Beyond a small initial buffer, it allocates at most twice as many bytes
// as the peer has sent. The frames that it returns point into its buffer and are valid until the next Read. A Reader is
// not safe for concurrent use.
//
// The Append functions encode into the caller's buffer, so many frames can be sent in one write.
package frame
