// Package transcode translates the parts of JMS messages that OpenWire and AMQP encode differently: the message type, the
// bodies of map and stream messages, and null, char, list and map properties.
//
// Each frontend stores these parts as its sender encoded them, and the other frontend translates them on delivery. This
// package lies below both frontends, and imports only their codecs.
//
// A translation is exact, or it fails. It needs no memory other than its result, which is at most five times as large as
// its input. The package never deserializes a Java object.
package transcode
