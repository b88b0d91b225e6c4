package plugins

import (
	"reflect"
	"sync"
)

// Shared holds the values that the plugins of one node share; see [Share]. The zero value is ready to use.
type Shared struct{ values sync.Map }

// Share returns the node's only value of type T. Every plugin that asks for the same type gets the same value, which
// lasts as long as the node. Define an unexported type for T, so that no other package can reach the value.
//
// Share calls create to make a candidate, and discards the candidate if the value already exists.
func Share[T any](host Host, create func() *T) *T {
	value, _ := host.Shared.values.LoadOrStore(reflect.TypeFor[T](), create())
	return value.(*T)
}
