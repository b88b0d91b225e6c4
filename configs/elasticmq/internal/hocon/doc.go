// Package hocon parses HOCON, a configuration format for JVM programs. It supports the commonly used features:
//   - objects, with nested and dotted keys
//   - arrays and comments
//   - quoted, unquoted and triple-quoted strings
//   - concatenation, merging and +=
//   - substitutions (${x} and ${?x}), which fall back to the environment
//   - include statements
//
// It does not support properties files, an array as the root, or including a URL.
//
// [Parse] accesses files and the environment only through the caller's functions. It limits the input size, the nesting
// depth and the expansion of substitutions, so a few lines cannot expand to gigabytes. Errors have type [*Error] and
// include the line and column.
//
// A [Value] keeps its source text, and the caller converts it with a method such as [Value.Duration]. Values are
// immutable and safe for concurrent use.
package hocon
