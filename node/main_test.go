package node_test

import (
	"log"
	"net/http"
	"testing"

	"github.com/leasemq/broker/frontends/admin/openapitest"
)

// TestMain validates the admin API traffic of http.DefaultClient against the OpenAPI document. Unlike the tests of
// package admin, these tests produce responses from real clusters, backups and client connections.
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
}
