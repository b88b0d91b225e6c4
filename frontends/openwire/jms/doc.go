// Package jms converts between OpenWire messages and core messages.
//
// A message is stored in the form that suits the other protocols:
//
//   - Text becomes a UTF-8 body, and bytes stay raw. Map, stream and object bodies stay opaque and get a content type.
//     Every compressed body is inflated.
//   - JMSCorrelationID, JMSReplyTo and JMSType become untyped attributes with the names of the STOMP headers.
//   - Properties become attributes with SQS data types, such as "Number.int".
//   - Everything else goes into a [message.Envelope], which other protocols can neither see nor set.
//
// A message from another protocol is a text message if its body is valid UTF-8 and was not sent as bytes over AMQP, and a
// bytes message otherwise. Package transcode translates the other types of AMQP messages. Neither package ever
// deserializes a Java object.
package jms
