package broker

import (
	"context"

	"github.com/leasemq/broker/internal/node"
)

// Node is a running broker node.
type Node = node.Node

// Option configures [Run].
type Option = node.Option

// Run starts a node and returns once every listener is bound.
func Run(ctx context.Context, options ...Option) (*Node, error) { return node.Run(ctx, options...) }
