// Package convert converts between AMQP 1.0 messages and core messages, and between addresses and destinations. It has no
// connection state.
//
// A message is stored in the form that suits the other protocols:
//
//   - One data section, or a string or binary value, becomes the plain body. Any other body stays encoded, and gets the
//     content type application/x-amqp-sections. If it would break a client's decoder, it is delivered as bytes.
//   - The correlation ID, the reply address and the subject become the attributes that OpenWire and STOMP use.
//   - Application properties become attributes with SQS data types, such as "Number.uint".
//   - The message annotations, the properties section and the footer stay encoded, in a [message.Envelope].
//
// An AMQP consumer gets the same values with the same types, but not necessarily the same bytes. A message from another
// protocol is a string value if it is text, and a data section otherwise. Package transcode translates the other
// JMS message types.
package convert
