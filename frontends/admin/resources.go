package admin

import (
	"net/http"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func (s *Server) resources() adminapi.Resources {
	if s.options.Resources == nil {
		return adminapi.Resources{}
	}
	return s.options.Resources()
}

func (s *Server) getResources(*backend, *http.Request) (adminapi.Resources, error) {
	return s.resources(), nil
}

func (s *Server) node(http.ResponseWriter, *http.Request) (adminapi.Node, error) {
	if s.options.Node == nil {
		return adminapi.Node{}, nil
	}
	n, err := s.options.Node()
	n.Backups = s.options.Backups != nil
	if s.backend.Load() == nil { // the overview has those of a primary
		n.Problems = s.problemLines(nil)
	}
	return n, err
}
