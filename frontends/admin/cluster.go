package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
)

// ErrClusterState marks an operation that the cluster's current state does not allow.
var ErrClusterState = errors.New("invalid cluster state")

var errNoCluster = errors.New("this node is not a member of a cluster")

// Timeouts of cluster operations.
const (
	statusTimeout   = 10 * time.Second
	handoverTimeout = time.Minute
	verifyTimeout   = 10 * time.Minute // long, because every broker reads its whole store
	reseedTimeout   = 10 * time.Minute
	responseTimeout = 10 * time.Second // extra time for sending the response
)

// Cluster provides the cluster status and operations that the admin API exposes on one node. Its methods must be safe
// for concurrent use, and must work whatever the node's role is. They report expected failures with errors from package
// core or with [ErrClusterState].
type Cluster interface {
	// Status describes the cluster. An unreachable node does not cause an error, and is still listed in the result.
	Status(ctx context.Context) (status.Cluster, error)
	// Handover promotes the named node, or any standby if the name is empty. It returns once the current
	// primary has stepped down.
	Handover(ctx context.Context, to string) error
	// Remove permanently removes a broker that holds no log replica. If the removed broker is running, it stops.
	Remove(ctx context.Context, node string) error
	// Replace lets the waiting node with the given name take a log member's place although writes may be lost. Unless
	// confirm equals that name, it changes nothing and returns an error that describes the possible loss.
	Replace(ctx context.Context, node, confirm string) error
	// Verify checks that all brokers store the same data. It compares them at the same position in the replication log.
	Verify(ctx context.Context) (adminapi.ClusterVerify, error)
	// Reseed replaces the replication log with a new one that starts from the data in this node's store. To prevent
	// accidents, the caller must pass this node's name as confirmation.
	Reseed(ctx context.Context, confirm string) error
}

func (s *Server) clusterStatus(w http.ResponseWriter, r *http.Request) (status.Cluster, error) {
	var st status.Cluster
	err := s.callCluster(w, r, statusTimeout, func(ctx context.Context, c Cluster) (err error) {
		st, err = c.Status(ctx)
		return err
	})
	return st, err
}

func (s *Server) clusterHandover(
	w http.ResponseWriter, r *http.Request, req adminapi.HandoverRequest,
) (adminapi.None, error) {
	return nil, s.callCluster(w, r, handoverTimeout, func(ctx context.Context, c Cluster) error {
		auditResource(r, req.To)
		return c.Handover(ctx, req.To)
	})
}

func (s *Server) clusterRemove(
	w http.ResponseWriter, r *http.Request, req adminapi.RemoveRequest,
) (adminapi.None, error) {
	return nil, s.callCluster(w, r, handoverTimeout, func(ctx context.Context, c Cluster) error {
		auditResource(r, req.Node)
		return c.Remove(ctx, req.Node)
	})
}

func (s *Server) clusterReplace(
	w http.ResponseWriter, r *http.Request, req adminapi.ReplaceRequest,
) (adminapi.None, error) {
	return nil, s.callCluster(w, r, statusTimeout, func(ctx context.Context, c Cluster) error {
		auditResource(r, req.Node)
		return c.Replace(ctx, req.Node, req.Confirm)
	})
}

func (s *Server) clusterVerify(w http.ResponseWriter, r *http.Request) (adminapi.ClusterVerify, error) {
	var v adminapi.ClusterVerify
	err := s.callCluster(w, r, verifyTimeout, func(ctx context.Context, c Cluster) (err error) {
		v, err = c.Verify(ctx)
		return err
	})
	return v, err
}

func (s *Server) clusterReseed(
	w http.ResponseWriter, r *http.Request, req adminapi.ReseedRequest,
) (adminapi.None, error) {
	return nil, s.callCluster(w, r, reseedTimeout, func(ctx context.Context, c Cluster) error {
		if req.Confirm == "" {
			return fmt.Errorf("%w: confirm must be the node's name", core.ErrInvalidArgument)
		}
		auditResource(r, req.Confirm)
		return c.Reseed(ctx, req.Confirm)
	})
}

func (s *Server) checkCluster() error {
	if s.options.Cluster == nil {
		return errNoCluster
	}
	return nil
}

// callCluster runs a cluster operation with a timeout.
func (s *Server) callCluster(
	w http.ResponseWriter, r *http.Request, timeout time.Duration, op func(context.Context, Cluster) error,
) error {
	if err := s.checkCluster(); err != nil {
		return err
	}
	if err := extendDeadlines(w, timeout); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()
	return op(ctx, s.options.Cluster)
}

// extendDeadlines overrides the server's read and write timeouts for a long operation.
func extendDeadlines(w http.ResponseWriter, timeout time.Duration) error {
	control := http.NewResponseController(w)
	end := time.Now().Add(timeout + responseTimeout)
	if err := errors.Join(control.SetReadDeadline(end), control.SetWriteDeadline(end)); err != nil {
		return fmt.Errorf("extend request deadlines: %w", err)
	}
	return nil
}
