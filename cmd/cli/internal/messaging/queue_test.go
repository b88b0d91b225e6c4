package messaging

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestQueueShowListsEveryPartition(t *testing.T) {
	q := adminapi.Queue{Placement: &adminapi.Placement{
		Partitions: []int{0, 2}, Counts: []adminapi.PartitionCounts{{Shard: 2, Messages: 6, Ready: 3, InFlight: 2, Delayed: 1}},
	}}
	var out strings.Builder
	if err := showQueue(command.Streams{}, &command.Output{Writer: &out}, q); err != nil {
		t.Fatal(err)
	}
	want := "on shard 0 unknown on shard 2 6 (3 ready, 2 in flight, 1 delayed)"
	if !strings.Contains(strings.Join(strings.Fields(out.String()), " "), want) {
		t.Errorf("the output lacks %q:\n%s", want, &out)
	}
}
