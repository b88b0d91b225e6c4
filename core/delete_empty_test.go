package core_test

import (
	"errors"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func TestDeleteIfEmptyCountsHiddenMessages(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		for name, delay := range map[string]time.Duration{"in-flight": 0, "delayed": time.Minute} {
			_, _, err := n.client.Declare(t.Context(), name, settings.DefaultQueueConfig(settings.KindStandard))
			must(t, err)
			_, err = n.client.Publish(t.Context(), name, []core.Message{{Body: []byte("m"), Delay: delay}}, nil)
			must(t, err)
			_, err = n.client.Receive(t.Context(), name, core.ReceiveOptions{Max: 1}, nil)
			must(t, err)
			if err := n.client.DeleteIf(t.Context(), name, core.IfEmpty); !errors.Is(err, core.ErrNotEmpty) {
				t.Fatalf("%s: got %v, want ErrNotEmpty", name, err)
			}
			must(t, n.client.Purge(t.Context(), name))
			must(t, n.client.DeleteIf(t.Context(), name, core.IfEmpty))
		}
	})
}

func TestDeleteIfEmptyExcludesConcurrentPublish(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		for range 300 {
			_, _, err := n.client.Declare(t.Context(), "k", settings.DefaultQueueConfig(settings.KindStandard))
			must(t, err)
			deleted := make(chan error)
			go func() { deleted <- n.client.DeleteIf(t.Context(), "k", core.IfEmpty) }()
			_, err = n.client.Publish(t.Context(), "k", []core.Message{{Body: []byte("m")}}, nil)
			if deleteErr := <-deleted; (err == nil) == (deleteErr == nil) {
				t.Fatalf("publish: %v; delete: %v; want exactly one to succeed", err, deleteErr)
			}
			if err == nil {
				must(t, n.client.Delete(t.Context(), "k"))
			}
		}
	})
}

func TestDeleteIfEmptyCountsDeferredCopies(t *testing.T) {
	withService(t, func(n *serviceNode) {
		n.declare(settings.QueueConfig{}, "ann")
		n.add("ann", costly(tagged("ann", "", ""), time.Minute))
		n.send("costly")
		n.holds("ann")
		n.fails(n.as("").DeleteIf(n.t.Context(), "ann", core.IfEmpty), core.ErrNotEmpty)
		time.Sleep(3 * time.Minute)
		n.holds("ann", "costly")
	})
}
