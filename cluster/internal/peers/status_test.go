package peers

import (
	"slices"
	"strings"
	"testing"
)

func TestWarningsNeverInvalidateTheStatus(t *testing.T) {
	var s Server
	s.o.Node = "a"
	s.o.Status = func() Status {
		return Status{Role: RoleStandby, Warnings: slices.Repeat([]string{"\n" + strings.Repeat("<", 999)}, 100)}
	}
	data, err := s.status()
	if err != nil {
		t.Fatal(err)
	}
	got, err := decodeStatus(data)
	if err != nil || len(got.Warnings) != 4 || !strings.HasPrefix(got.Warnings[3], "97 more") {
		t.Errorf("got the warnings %.20q and error %v, want three and the number of others", got.Warnings, err)
	}
}
