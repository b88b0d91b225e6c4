// Package selector parses and evaluates message selectors, the subset of SQL-92 conditions defined by JMS 1.1
// (section 3.8.1) and JMS 2.0.
//
// A [Selector] is immutable and safe for concurrent use. [Selector.Match] does not allocate, except for REGEX.
//
// # Syntax
//
//   - Operators: AND, OR, NOT and parentheses; = <> < <= > >=; + - * / and unary signs; BETWEEN, IN, LIKE with
//     ESCAPE, and IS NULL, each with an optional NOT. Keywords are case-insensitive.
//   - Literals: 'text' (double a quote to escape it), 57, 0x1F, 017, 7L, 7., -95.7, .5, 7E3, TRUE and FALSE.
//   - Identifiers are case-sensitive and consist of letters, _, $ and non-leading digits. A double-quoted
//     identifier, such as "content-type", may contain any character.
//   - Extensions to JMS: numbers in IN lists, the remainder operator %, and two ActiveMQ prefixes. "hyphenated_props:"
//     allows hyphens in identifiers, so a minus then needs a space before it. "convert_string_expressions:" is always
//     in effect, except with [ParseStrict].
//   - ActiveMQ's function REGEX('pattern', value) is true if the pattern occurs in a string. The pattern has the syntax
//     of package regexp, whose work is linear in the length of the string.
//
// # Values
//
// Logic is three-valued. A missing property is unknown, as is any result that depends on it, including its
// negation. Only TRUE selects a message.
//
// Integers are 64 bits wide and wrap on overflow, as in Java. They are promoted when combined with a float.
// Integer division truncates, and integer division by zero is unknown.
//
// STOMP headers are strings. As in ActiveMQ with string conversion enabled, a string used with a number is
// parsed as a decimal with an optional exponent, so count > 5 is true for the header value "7". If parsing
// fails, comparisons are false (both = and <>) and arithmetic is unknown. Likewise, "true" and "false" convert
// to booleans, ignoring case. Between two strings, = and <> compare bytes, and the other comparisons convert
// both sides to numbers. LIKE is false for a number.
package selector
