package admin

import (
	"reflect"
	"testing"

	"github.com/leasemq/broker/internal/definitions"
)

func TestLargeImportStoresRestrictionsFirst(t *testing.T) {
	op := func(kind definitions.Kind) definitions.Op { return definitions.Put(kind, "a", struct{}{}) }
	user, role, permission := op(definitions.KindUser), op(definitions.KindRole), op(definitions.KindPermission)
	got := divideWrite([]definitions.Op{role, user, permission}, 3*recordOverhead, 0)
	if want := [][]definitions.Op{{permission}, {user, role}}; !reflect.DeepEqual(got, want) {
		t.Errorf("got the batches %v, want %v", got, want)
	}
}
