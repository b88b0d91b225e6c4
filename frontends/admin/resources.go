package admin

import (
	"net/http"

	"github.com/leasemq/broker/internal/adminapi"
)

func (s *Server) resources() adminapi.Resources {
	if s.options.Resources == nil {
		return adminapi.Resources{}
	}
	return s.options.Resources()
}

func (s *Server) getResources(*backend, *http.Request) (int, any, error) {
	return http.StatusOK, s.resources(), nil
}

func (s *Server) node(http.ResponseWriter, *http.Request) (int, any, error) {
	if s.options.Node == nil {
		return http.StatusOK, adminapi.Node{}, nil
	}
	n, err := s.options.Node()
	n.Backups = s.options.Backups != nil
	return http.StatusOK, n, err
}
