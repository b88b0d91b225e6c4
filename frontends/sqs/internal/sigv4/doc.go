// Package sigv4 verifies AWS Signature Version 4 (AWS4-HMAC-SHA256) in Authorization headers and presigned
// URLs.
//
// [Verifier.Open] checks the syntax, access key, scope and time before the body is read. [Verifier.Verify]
// then checks the signature, which covers the body.
//
// # Invariants
//
//   - The Host header must be signed but may have any value, since clients can use any name for a node.
//   - Headers that select the action (Options.Covered) must be signed if present.
//   - Signing keys are cached only after verification, so unauthenticated clients cannot fill the cache.
//   - Signatures are compared in constant time.
//
// A Verifier is safe for concurrent use, but a [Claim] is not. A Claim points into the buffers of the request until it
// is closed or passed to [Verifier.Open] again.
package sigv4
