// Package broker embeds a LeaseMQ node in a Go program or test.
//
//	node, err := broker.Run(ctx)
//
// starts an in-memory broker with the [Standard] plugins on free loopback ports. [Node.Addr] returns the
// addresses, and [Node.Client] reaches the queues without a network. Options change the defaults:
//
//	node, err := broker.Run(ctx, broker.Data(dir), broker.Set("sqs.region", "eu-west-1"))
//
// A failed commit stops the node, because the commit's outcome is unknown; [Node.Wait] returns the error. On a
// nearly full disk, the node keeps running but rejects new messages until space is freed.
//
// # Compatibility
//
// The [list of stable names] covers what embedding and typical plugins need from this module. Those names keep their
// signatures. Any release can change the other exported names, so pin the module's version if you use them.
//
// [list of stable names]: https://github.com/leasemq/broker/blob/main/e2e/lint/testdata/go-stable.txt
package broker
