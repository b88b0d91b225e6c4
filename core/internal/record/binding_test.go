package record

import (
	"reflect"
	"testing"

	"github.com/leasemq/broker/core/access"
)

func FuzzBinding(f *testing.F) {
	full := Binding{
		Queue: "a/b", Filter: "eu/#", QueueID: 7, Origin: 3, QoS: 1, Accept: 2, NoLocal: "me", Selector: "x = 1", Data: []byte{9},
		Users: []access.User{{Name: "ann", ClientID: "c", Groups: []string{"staff"}, Listed: true}, {}},
	}
	name := BindingName(full.Queue, full.Filter)
	if got, err := DecodeBinding(name, full.Append(nil)); err != nil || !reflect.DeepEqual(got, full) {
		f.Fatalf("round trip = %+v, %v; want %+v", got, err, full)
	}
	f.Add(name, full.Append(nil))
	f.Fuzz(func(t *testing.T, name string, value []byte) {
		first, err := DecodeBinding(name, value)
		if err != nil {
			return
		}
		second, err := DecodeBinding(BindingName(first.Queue, first.Filter), first.Append(nil))
		if err != nil || !reflect.DeepEqual(first, second) {
			t.Errorf("round trip = %+v, %v; want %+v", second, err, first)
		}
	})
}
