package record

import (
	"testing"

	"github.com/leasemq/broker/core/settings"
)

func TestEncodeQueueStoresOnlyTheQueuesOwnSettings(t *testing.T) {
	own := &Queue{Name: "q", ID: 7, CreatedAt: 1, ModifiedAt: 2, Config: &settings.QueueConfig{Prefetch: 3}}
	effective := *own
	effective.Config, effective.Own = &settings.QueueConfig{Prefetch: 3, MaxMessages: 9}, own
	const want = "\x01" + `{"name":"q","id":7,"created_at":1,"modified_at":2,` +
		`"config":{"visibility_timeout":0,"retention":0,"prefetch":3}}`
	if got := EncodeQueue(&effective); string(got) != want {
		t.Errorf("EncodeQueue returned %q, want %q", got, want)
	}
}
