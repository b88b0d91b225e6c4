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
package broker
