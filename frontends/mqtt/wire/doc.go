// Package wire encodes and decodes MQTT 3.1, 3.1.1 and 5 packets.
//
// It is built on mochi-mqtt's packets package, which supplies the packet types, property identifiers and reason codes.
// That package also decodes CONNECT, and encodes CONNACK, SUBACK, UNSUBACK, PINGRESP,
// DISCONNECT and the acknowledgements that carry an error's text. The rest is implemented here:
//
//   - PUBLISH and its acknowledgements, which are decoded in place and encoded without allocating. mochi-mqtt fills a
//     large struct and allocates for user properties. It also loses an empty content type, an expiry of 0 and the
//     reason code "No matching subscribers".
//   - The checks that run before mochi-mqtt sees a packet. Its decoders accept duplicate properties, forbidden property
//     values, reserved bits, padded integers and trailing bytes. Its
//     ConnectValidate rejects an empty password and an empty will payload, which are valid.
//   - Decoding SUBSCRIBE, UNSUBSCRIBE and DISCONNECT; see [ParseSubscribe] and [ParseDisconnect].
//   - Splitting the stream into packets. Size limits are checked before decoding, and memory is allocated in proportion
//     to the bytes received, not to the length that a packet declares.
//
// A Reader is not safe for concurrent use. Its packets alias its buffer and are valid until the next Fill.
package wire
