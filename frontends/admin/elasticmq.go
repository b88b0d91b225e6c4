package admin

import (
	"fmt"
	"net/http"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// elasticMQQueue is an entry of ElasticMQ's /statistics/queues, which health checks and scripts request.
type elasticMQQueue struct {
	Name       string          `json:"name"`
	Statistics elasticMQCounts `json:"statistics"`
}

type elasticMQCounts struct {
	Invisible int64 `json:"approximateNumberOfInvisibleMessages"`
	Delayed   int64 `json:"approximateNumberOfMessagesDelayed"`
	Visible   int64 `json:"approximateNumberOfVisibleMessages"`
}

func (s *Server) elasticMQRoutes() []route {
	h := s.api(0, (*backend).elasticMQStatistics)
	return []route{
		extraRoute("GET", "/statistics/queues", adminapi.RoleMonitor, "statistics", h),
		extraRoute("GET", "/statistics/queues/{$}", adminapi.RoleMonitor, "statistics", h),
	}
}

// elasticMQStatistics lists all queues or fails, because the format cannot mark a response as incomplete.
func (a *backend) elasticMQStatistics(r *http.Request, _ []byte) (reply, error) {
	var names []string
	err := a.eachQueue(r.Context(), "", "", scanPage, false, func(name string) bool {
		if !a.client.ReservedQueue(name) {
			names = append(names, name)
		}
		return len(names) <= maxQueues
	})
	if err != nil {
		return reply{}, err
	}
	if len(names) > maxQueues {
		return reply{}, fmt.Errorf("%w: there are more than %d queues; use /api/v1/queues", errBadRequest, maxQueues)
	}
	queues, err := a.describeQueues(r.Context(), names...)
	if err != nil {
		return reply{}, err
	}
	list := make([]elasticMQQueue, len(queues))
	for i, q := range queues {
		if q.Stats.Partial {
			return reply{}, fmt.Errorf("%w: cannot count the messages of queue %q", core.ErrShardUnavailable, q.Name)
		}
		list[i] = elasticMQQueue{q.Name, elasticMQCounts{
			Invisible: q.Stats.InFlight, Delayed: q.Stats.Delayed, Visible: q.Stats.Ready + q.Stats.Blocked,
		}}
	}
	return reply{http.StatusOK, list}, nil
}
