// Package hocon parses the subset of HOCON, a configuration format for JVM programs, that configuration files
// commonly use: objects with nested and dotted keys, arrays, quoted, unquoted and triple-quoted strings,
// comments, concatenation, merging, +=, substitutions (${x} and ${?x}, falling back to the environment) and
// include. Values keep their source text; the caller chooses a type with methods such as [Value.Duration].
//
// Properties files, an array as the root and URL includes are not supported.
//
// [Parse] accesses files and the environment only through the caller's functions. Input size, nesting depth
// and the expansion of substitutions are bounded, so a few lines cannot expand to gigabytes. Errors have type
// [*Error] and include the line and column.
//
// A returned [Value] is immutable and safe for concurrent use.
package hocon
