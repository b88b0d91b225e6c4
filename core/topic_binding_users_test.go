package core

import (
	"reflect"
	"testing"
)

func FuzzBindingUsers(f *testing.F) {
	f.Add(storedUsers{7, []bindingUser{{name: "ann", clientID: "c", groups: []string{"staff"}, listed: true}, {}}}.encode())
	f.Fuzz(func(t *testing.T, value []byte) {
		first, err := decodeBindingUsers("record", value)
		if err != nil {
			return
		}
		if second, err := decodeBindingUsers("record", first.encode()); err != nil || !reflect.DeepEqual(first, second) {
			t.Errorf("round trip = %+v, %v; want %+v", second, err, first)
		}
	})
}
