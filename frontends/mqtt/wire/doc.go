// Package wire encodes and decodes MQTT 3.1, 3.1.1 and 5 packets.
//
// The frequent packets, PUBLISH and its acknowledgements, are decoded in place. Size limits are checked before
// decoding, and memory is allocated in proportion to the bytes received, not to the length that a packet declares.
//
// A Reader is not safe for concurrent use. Its packets alias its buffer and are valid until the next Fill.
package wire
