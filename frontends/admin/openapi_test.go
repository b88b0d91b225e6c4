package admin

import (
	"net/http"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	gocmp "github.com/google/go-cmp/cmp"

	"github.com/leasemq/broker/internal/testing/tier"
)

func loadDocument(t *testing.T, build func() ([]byte, error)) *openapi3.T {
	t.Helper()
	b, err := build()
	if err != nil {
		t.Fatal(err)
	}
	doc, err := openapi3.NewLoader().LoadFromData(b)
	if err != nil {
		t.Fatal(err)
	}
	return doc
}

func TestOpenAPIIsValidInBothFormats(t *testing.T) {
	tier.NoRace(t)
	fromJSON, fromYAML := loadDocument(t, OpenAPI), loadDocument(t, openAPIYAML)
	if err := fromJSON.Validate(t.Context()); err != nil {
		t.Error(err)
	}
	for _, op := range Operations() {
		if op.ID == "" || op.Summary == "" || fromJSON.Tags.Get(op.Tag) == nil {
			t.Errorf("%s needs an ID, a summary and one of the tags in base.yaml", op.Pattern())
		}
	}
	want, _ := fromJSON.MarshalJSON()
	if got, err := fromYAML.MarshalJSON(); err != nil || string(got) != string(want) {
		t.Errorf("the YAML differs from the JSON (error %v):\n%s", err, gocmp.Diff(string(want), string(got)))
	}
}

func TestOpenAPIHasEveryErrorStatus(t *testing.T) {
	documented := map[int]bool{}
	for _, item := range loadDocument(t, OpenAPI).Paths.Map() {
		for _, op := range item.Operations() {
			for _, e := range errorTable() {
				documented[e.status] = documented[e.status] || op.Responses.Status(e.status) != nil
			}
		}
	}
	for status, ok := range documented {
		if !ok {
			t.Errorf("no operation documents the status %d %s", status, http.StatusText(status))
		}
	}
}
