// Package sqs implements the Amazon SQS API. One port serves both AWS JSON 1.0 and the Query (XML) protocol.
//
// # Request flow
//
// fasthttp parses the HTTP header. The handler then reads the body, detects the protocol and action, and decodes the
// parameters (json.go, query.go) into a protocol-independent params value. The action validates the parameters, calls
// the core and writes its result to a responseWriter, which encodes either protocol. All errors are converted to SQS
// errors in errors.go.
//
// If access keys are configured, package sigv4 checks the credentials before the body is read and the
// signature afterward. Each key is a separate principal in the core.
//
// # Memory
//
// Requests and their buffers are pooled. Parameter values have the type "text" and point into those buffers, so a value
// must be copied if it outlives the request. core.Client.Publish copies bodies, attributes, group IDs and deduplication
// IDs. This package copies queue names and receive attempt IDs. To limit memory use, decoders store a bounded amount of
// data, and buffers grow with the bytes received, not with Content-Length.
//
// # Goroutines
//
// Each connection has one goroutine. A waiting long poll holds no locks and no memory beyond its request.
package sqs
