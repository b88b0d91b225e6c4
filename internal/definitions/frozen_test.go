package definitions

import "testing"

// Version 0.1.0 stores these records, but the data in e2e/compat has none of them. Never edit them.
func TestFrozenRecordSetsAreReadable(t *testing.T) {
	storage := memoryStorage{
		"user/ann":                       []byte(`{"kind":"user","name":"ann","value":{"hash":"a"},"version":2}`),
		"foreign/user/eve":               []byte(`{"kind":"user","name":"eve","value":{"hash":"e"},"version":2}`),
		"sets/0123456789abcdef/user/bob": []byte(`{"kind":"user","name":"bob","value":{"hash":"b"},"version":2}`),
		"sets/fedcba9876543210/user/joe": []byte(`{"kind":"user","name":"joe","value":{"hash":"j"},"version":2}`),
	}
	wantOnly := func(name string) {
		t.Helper()
		s := New(Options{})
		must(t, s.Open(t.Context(), storage))
		if users := s.List(KindUser); len(users) != 1 || users[0].Name != name {
			t.Errorf("got the users %v, want only %s", users, name)
		}
	}
	wantOnly("ann")
	storage["sets/current"] = []byte("sets/0123456789abcdef/")
	wantOnly("bob")
}
