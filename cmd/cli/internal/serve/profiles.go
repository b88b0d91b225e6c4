package serve

import (
	"net/http"
	"net/http/pprof"
)

// profiles serves Go's profiles below /debug/pprof/. They have stacks and counts, but no contents of memory. It leaves out
// pprof.Cmdline, because flags can hold secrets.
func profiles() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}
