package core_test

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func TestDeletionWithoutAHistoryEntryPanics(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		n.send("a")
		defer func() {
			if text, _ := recover().(string); !strings.Contains(text, "without a history entry") {
				t.Errorf("got the panic %q, want one about the missing entry", text)
			}
		}()
		core.DropUnstaged(n.engine, "q")
	})
}
