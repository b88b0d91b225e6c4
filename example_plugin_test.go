package broker_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/plugins"
)

// jsonOnly implements plugins.Plugin and core.Interceptor.
type jsonOnly struct{}

func (*jsonOnly) Name() string            { return "json_only" }
func (*jsonOnly) Config() any             { return nil }
func (*jsonOnly) Init(plugins.Host) error { return nil }

func (*jsonOnly) BeforePublish(_ context.Context, _ core.Principal, _ *core.Target, m *core.Message) error {
	if !json.Valid(m.Body) {
		return errors.New("the body is not JSON")
	}
	return nil
}

// This example adds a plugin that checks the messages of every protocol.
func ExampleWithPlugins() {
	ctx := context.Background()
	node, err := broker.Run(ctx, broker.WithPlugins(append(broker.Standard(), &jsonOnly{})...))
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	client := node.Client()

	if _, _, err := client.Declare(ctx, "orders", settings.QueueConfig{}); err != nil {
		log.Fatal(err)
	}
	_, err = client.Publish(ctx, "orders", []core.Message{{Body: []byte("hello")}}, nil)
	fmt.Println(err)
	// Output: message rejected: the body is not JSON
}
