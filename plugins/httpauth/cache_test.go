package httpauth

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
)

func TestOneUserCannotEmptyTheCache(t *testing.T) {
	s := &service{Config: Config{CacheTTL: time.Hour}, cache: map[string]cached{}}
	for i := range maxCached / 2 {
		s.store(fmt.Append(nil, "bob", i), core.Principal{Name: "bob"})
	}
	for i := range maxCached {
		s.store(fmt.Append(nil, "eve", i), core.Principal{Name: "eve"})
	}
	for i := range maxCached / 2 {
		if _, ok := s.lookup(fmt.Append(nil, "bob", i)); !ok {
			t.Fatalf("login %d of another user was evicted", i)
		}
	}
}
