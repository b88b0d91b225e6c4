// Package wire is the codec of AMQP 1.0 (OASIS Standard, October 2012). It has no connection state.
//
// The length of an encoded value follows from its first bytes. The decoder therefore reads one level at a time, as
// views into the input, and skips nested values without looking inside. It never recurses on the input, and it allocates
// no more than a fixed multiple of the input's size.
//
// The decoder accepts numeric and symbolic descriptors, every width of an encoding, field lists that are shorter or
// longer than expected, and a single symbol in place of an array.
package wire
