// Package sqs implements the Amazon SQS API. One port serves both AWS JSON 1.0 and the Query (XML) protocol.
//
// # Request flow
//
// fasthttp parses the HTTP header. The handler then reads the body, detects the protocol and action, and
// decodes the parameters (json.go, query.go) into a protocol-independent params value. The action validates
// them, calls the core and writes its result to a responseWriter, which encodes either protocol. All errors
// are converted to SQS errors in errors.go.
//
// If access keys are configured, package sigv4 checks the credentials before the body is read and the
// signature afterward. Each key is a separate principal in the core.
//
// # Memory
//
// Requests and their buffers are pooled. Values of type text alias those buffers, so anything that outlives
// the request must be copied, either by core.Client.Publish (bodies, attributes, group and deduplication IDs)
// or here (queue names, attempt IDs). Decoders store a bounded amount of data, and buffers grow with the
// bytes received, not with Content-Length.
//
// # Goroutines
//
// Each connection has one goroutine. A waiting long poll holds no locks and no memory beyond its request.
package sqs
