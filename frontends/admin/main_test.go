package admin_test

import (
	"flag"
	"log"
	"net/http"
	"testing"

	"github.com/leasemq/broker/frontends/admin/openapitest"
)

// TestMain validates all traffic of http.DefaultClient against the OpenAPI document. After a run of all tests, it also
// requires a success response from every operation.
func TestMain(m *testing.M) {
	validator, err := openapitest.New()
	if err != nil {
		log.Fatal(err)
	}
	http.DefaultClient.Transport = validator
	m.Run()
	if err := validator.Err(); err != nil {
		log.Fatal(err)
	}
	for _, filter := range []string{"test.run", "test.skip", "test.list", "test.fuzz"} {
		if flag.Lookup(filter).Value.String() != "" {
			return
		}
	}
	if ids := validator.Untested(); len(ids) > 0 {
		log.Fatalf("no test received a success response from these operations in openapi.yaml: %v", ids)
	}
}
