package admin

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"strings"

	"github.com/go-json-experiment/json"

	"github.com/leasemq/broker/core"
)

const fifoSuffix = ".fifo"

// createRequest is the body of POST /api/v1/queues.
type createRequest struct {
	Name     string   `json:"name"`
	Settings Settings `json:"settings"`
}

func (a *backend) listQueues(r *http.Request) (int, any, error) {
	limit, err := queryInt(r, "limit", maxMessages, maxQueues)
	if err != nil {
		return 0, nil, err
	}
	q := r.URL.Query()
	names, err := a.client.Queues(r.Context(), q.Get("prefix"), q.Get("after"), limit)
	if err != nil {
		return 0, nil, err
	}
	list := QueueList{Queues: make([]Queue, 0, len(names))}
	for _, name := range names {
		queue, err := a.describeQueue(r, name)
		if status, _ := mapError(err); err != nil && status == http.StatusNotFound {
			continue // deleted since it was listed
		}
		if err != nil {
			return 0, nil, err
		}
		list.Queues = append(list.Queues, queue)
	}
	if len(names) == limit {
		list.Next = names[len(names)-1]
	}
	return http.StatusOK, list, nil
}

// describeQueue returns a queue's settings and statistics.
func (a *backend) describeQueue(r *http.Request, name string) (Queue, error) {
	q, err := a.client.Queue(r.Context(), name)
	if err != nil {
		return Queue{}, err
	}
	st, err := a.client.Stats(r.Context(), name)
	if err != nil {
		return Queue{}, err
	}
	return apiQueue(q, st), nil
}

func (a *backend) createQueue(r *http.Request, b []byte) (int, any, error) {
	// Read the kind first, because the defaults depend on it.
	var head struct {
		Name     string `json:"name"`
		Settings struct {
			Kind string `json:"kind"`
		} `json:"settings"`
	}
	if err := json.Unmarshal(b, &head); err != nil {
		return 0, nil, badJSON(err)
	}
	kind := core.KindStandard
	switch {
	case head.Settings.Kind != "":
		var err error
		if kind, err = parseEnum[core.QueueKind]("kind", head.Settings.Kind, kindNames()); err != nil {
			return 0, nil, fmt.Errorf("%w: %w", core.ErrInvalidConfig, err)
		}
	case strings.HasSuffix(head.Name, fifoSuffix):
		kind = core.KindFIFO
	}
	if err := checkSuffix(head.Name, kind); err != nil {
		return 0, nil, err
	}
	req := createRequest{Settings: apiSettings(core.DefaultQueueConfig(kind))}
	if err := decode(b, &req); err != nil {
		return 0, nil, err
	}
	cfg, err := a.queueConfig(req.Settings, nil)
	if err != nil {
		return 0, nil, err
	}
	// An existing queue may refer to a dead-letter queue that has since been deleted.
	if _, err := a.client.Queue(r.Context(), req.Name); errors.Is(err, core.ErrNoQueue) {
		if err := a.checkDeadLetterQueue(r, cfg); err != nil {
			return 0, nil, err
		}
	}
	q, created, err := a.client.Declare(r.Context(), req.Name, cfg)
	if err != nil {
		return 0, nil, err
	}
	status := http.StatusCreated
	if !created {
		status = http.StatusOK
		if err := sameSettings(q.Config, b, cfg.Attributes); err != nil {
			return 0, nil, err
		}
	}
	queue, err := a.describeQueue(r, req.Name)
	return status, queue, err
}

// checkSuffix requires the name to match the kind, because SQS clients infer the kind from the suffix.
func checkSuffix(name string, kind core.QueueKind) error {
	switch isFIFO := kind == core.KindFIFO; {
	case isFIFO && !strings.HasSuffix(name, fifoSuffix):
		return fmt.Errorf("%w: FIFO queue names must end in %s", core.ErrInvalidConfig, fifoSuffix)
	case !isFIFO && strings.HasSuffix(name, fifoSuffix):
		return fmt.Errorf("%w: only FIFO queue names may end in %s", core.ErrInvalidConfig, fifoSuffix)
	}
	return nil
}

// sameSettings fails if a setting in the request differs from the existing queue's. Omitted settings are not
// compared. attributes holds the request's attributes in canonical form.
func sameSettings(c core.QueueConfig, request []byte, attributes map[string]string) error {
	have := apiSettings(c)
	want := createRequest{Settings: apiSettings(c)}
	want.Settings.Tags, want.Settings.Attributes, want.Settings.CopyTo = nil, nil, nil
	if err := decode(request, &want); err != nil {
		return err
	}
	if want.Settings.Attributes != nil {
		want.Settings.Attributes = attributes
	}
	want.Settings.keepAbsent(have)
	if len(want.Settings.CopyTo) == 0 {
		want.Settings.CopyTo = nil
	}
	if !reflect.DeepEqual(have, want.Settings) {
		return fmt.Errorf("%w: %s", core.ErrQueueExists, want.Name)
	}
	return nil
}

// keepAbsent copies from old the maps and lists that s omits. They are replaced rather than merged, so that a
// request can remove a tag.
func (s *Settings) keepAbsent(old Settings) {
	if s.Tags == nil {
		s.Tags = old.Tags
	}
	if s.Attributes == nil {
		s.Attributes = old.Attributes
	}
	if s.CopyTo == nil {
		s.CopyTo = old.CopyTo
	}
}

func (a *backend) getQueue(r *http.Request) (int, any, error) {
	queue, err := a.describeQueue(r, r.PathValue("queue"))
	return http.StatusOK, queue, err
}

func (a *backend) patchQueue(r *http.Request, b []byte) (int, any, error) {
	name := r.PathValue("queue")
	edit := func(c *core.QueueConfig) error {
		old := apiSettings(*c)
		settings := old
		// The queue's maps and lists are shared, so do not decode into them.
		settings.Tags, settings.Attributes, settings.CopyTo = nil, nil, nil
		if err := decode(b, &settings); err != nil {
			return err
		}
		settings.keepAbsent(old)
		next, err := a.queueConfig(settings, c.Attributes)
		if err == nil {
			*c = next
		}
		return err
	}
	// Check the dead-letter queue now: Configure calls edit with this queue's lock held.
	q, err := a.client.Queue(r.Context(), name)
	if err != nil {
		return 0, nil, err
	}
	cfg := q.Config
	if err := edit(&cfg); err != nil {
		return 0, nil, err
	}
	if cfg.Redelivery.DeadLetterQueue != q.Config.Redelivery.DeadLetterQueue {
		if err := a.checkDeadLetterQueue(r, cfg); err != nil {
			return 0, nil, err
		}
	}
	if _, err := a.client.Configure(r.Context(), name, edit); err != nil {
		return 0, nil, err
	}
	queue, err := a.describeQueue(r, name)
	return http.StatusOK, queue, err
}

// checkDeadLetterQueue rejects a dead-letter queue that is missing or of an incompatible kind, because
// messages could not be moved to it.
func (a *backend) checkDeadLetterQueue(r *http.Request, cfg core.QueueConfig) error {
	name := cfg.Redelivery.DeadLetterQueue
	if name == "" {
		return nil
	}
	dlq, err := a.client.Queue(r.Context(), name)
	switch {
	case errors.Is(err, core.ErrNoQueue):
		return fmt.Errorf("%w: queue %s does not exist", core.ErrDeadLetterQueue, name)
	case err != nil:
		return err
	case (dlq.Config.Kind == core.KindFIFO) != (cfg.Kind == core.KindFIFO):
		return fmt.Errorf("%w: %s and its source must both be FIFO queues, or neither", core.ErrDeadLetterQueue, name)
	}
	return nil
}

func (a *backend) deleteQueue(r *http.Request) (int, any, error) {
	return http.StatusNoContent, nil, a.client.Delete(r.Context(), r.PathValue("queue"))
}

func (a *backend) purgeQueue(r *http.Request) (int, any, error) {
	return http.StatusNoContent, nil, a.client.Purge(r.Context(), r.PathValue("queue"))
}

// QueuePath returns the API path of a queue, followed by any further segments.
func QueuePath(name string, more ...string) string {
	escaped := url.PathEscape(name)
	if name == "." || name == ".." {
		escaped = strings.ReplaceAll(name, ".", "%2E") // otherwise path cleaning would remove them
	}
	return "/api/v1/queues/" + strings.Join(append([]string{escaped}, more...), "/")
}
