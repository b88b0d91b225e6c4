package admin

import (
	"strings"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// queueLabel says what a queue with a generated name is for. It returns "" for other queues, and on other shards than 0.
func (a *backend) queueLabel(queue string) string {
	if !strings.HasPrefix(queue, "sns/") {
		return ""
	}
	service, _ := a.client.Service("sns")
	if labeler, ok := service.(interface{ QueueLabel(queue string) string }); ok {
		return labeler.QueueLabel(queue)
	}
	return ""
}

// labelOverview sets the labels of the queues in o, which may come from the overviews of other shards.
func (a *backend) labelOverview(o *adminapi.Overview, others []adminapi.Overview) {
	o.Labels = map[string]string{}
	add := func(queue string) {
		label := a.queueLabel(queue)
		for i := 0; i < len(others) && label == ""; i++ {
			label = others[i].Labels[queue]
		}
		if label != "" {
			o.Labels[queue] = label
		}
	}
	for _, list := range [][]adminapi.QueueLoad{o.Largest, o.Busiest, o.DeadLetters} {
		for _, q := range list {
			add(q.Name)
		}
	}
	for _, q := range o.Attention {
		add(q.Name)
	}
}
