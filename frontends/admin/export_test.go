package admin

import (
	"context"
	"net"
	"net/http"

	"github.com/leasemq/broker/frontends"
)

type pipeListener struct {
	net.Listener
	conn net.Conn
}

func (l pipeListener) Accept() (net.Conn, error) { return l.conn, nil }

// ServeLocal handles a request without a network connection, as if it had arrived on a loopback listener.
func (s *Server) ServeLocal(w http.ResponseWriter, r *http.Request) {
	pipe, peer := net.Pipe()
	conn, _ := frontends.NewListener(pipeListener{conn: pipe}, frontends.Limits{}, nil).Accept()
	defer conn.Close()
	defer peer.Close()
	s.handler.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), sourceKey{}, source{conn: conn.(*frontends.Conn), serving: context.Background(), open: true})))
}

// SetScoreRange sets how many queues a sorted list scores at a time.
func (s *Server) SetScoreRange(n int32) { s.backend.Load().scoreRange.Store(n) }
