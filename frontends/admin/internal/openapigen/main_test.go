package main

import (
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/leasemq/broker/frontends/admin"
)

func TestDocumentIsCurrent(t *testing.T) {
	const root = "../../../.."
	want, err := generate(root)
	if err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(filepath.Join(root, documentPath))
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(got), string(want)); diff != "" {
		t.Errorf("%s is stale; run \"go generate ./frontends/admin\":\n%s", documentPath, diff)
	}
	served, err := admin.OpenAPI()
	if err != nil {
		t.Fatal(err)
	}
	if g := new(generator); !reflect.DeepEqual(g.parse(string(served)), g.parse(string(want))) {
		t.Error(`the embedded document is stale; run "go generate ./frontends/admin"`)
	}
}
