// Package wire encodes and decodes OpenWire, the protocol of ActiveMQ's own clients.
//
// A frame is a 32-bit length, a type byte and the fields of one [Command]. [Reader] reads frames and [Append] writes
// them. Both handle every command in both directions, for versions 9 to 12. They implement only the loose encoding,
// without the object cache or stack traces. That is enough, because an option applies only if both peers offer it.
//
// Java's null is the zero value: an empty string, a nil slice or a zero ID. Fields that only networks of brokers use
// are skipped when read, and written as null.
//
// The decoder checks every length against the rest of the frame before it allocates, and it bounds nesting. A nested
// object must have a type that suits its field. Exceptions and serialized Java objects are never interpreted.
package wire
