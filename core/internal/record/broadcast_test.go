package record

import (
	"reflect"
	"testing"

	"github.com/leasemq/broker/core/change"
)

func FuzzBroadcast(f *testing.F) {
	f.Add((&Broadcast{Message: []byte("m"), Immediate: true, Targets: []change.QID{1, 1 << 60}}).Encode()[1:])
	f.Fuzz(func(t *testing.T, v []byte) {
		var b, again Broadcast
		if b.decode(v) && (!again.decode(b.Encode()[1:]) || !reflect.DeepEqual(b, again)) {
			t.Errorf("%+v was decoded as %+v", b, again)
		}
	})
}
