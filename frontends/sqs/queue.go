package sqs

import (
	"context"
	"errors"
	"reflect"
	"strings"

	"github.com/go-json-experiment/json"

	"github.com/leasemq/broker/core"
)

const textQueueName = "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in length"

// uncancelable returns a context that is never canceled. Use it for core operations that must complete even if the
// client disconnects or the server shuts down. Such an operation returns when its commit finishes or the engine stops.
func uncancelable() context.Context { return context.Background() }

// queue looks up the queue named by QueueUrl.
func (req *request) queue() (core.Queue, error) {
	name, err := req.queueName()
	if err != nil {
		return core.Queue{}, err
	}
	return req.queueNamed(name, req.server.config.AutoCreate == "always")
}

// sendQueue looks up the destination of a send, creating it if auto-creation is enabled.
func (req *request) sendQueue() (core.Queue, error) {
	name, err := req.queueName()
	if err != nil {
		return core.Queue{}, err
	}
	return req.queueNamed(name, req.server.config.AutoCreate != "never")
}

// consumeQueue returns the name of the queue that a receive, delete or visibility change applies to.
//
// If auto-creation is enabled, a missing queue is created, even for DeleteMessage. This matters if a queue is deleted
// while a consumer is processing a message. A QueueDoesNotExist error from DeleteMessage could make the consumer stop
// polling. Because the queue is recreated, the consumer gets ReceiptHandleIsInvalid instead.
func (req *request) consumeQueue() (string, error) {
	name, err := req.queueName()
	if err == nil && req.server.config.AutoCreate != "never" {
		// Create a missing queue before the operation, not after the operation has failed with ErrNoQueue. That error
		// also ends a long poll whose queue is deleted while it waits, and creating the queue in response would undo
		// the deletion.
		_, err = req.queueNamed(name, true)
	}
	return name, err
}

// queueNamed looks up a queue, creating it if it is missing and the create flag is set.
func (req *request) queueNamed(name string, create bool) (core.Queue, error) {
	q, err := req.client.Queue(uncancelable(), name)
	if errors.Is(err, core.ErrNoQueue) && create && validQueueName(name) {
		return req.autoCreate(name)
	}
	return q, err
}

// autoCreate creates a queue on first use. It is not called for DeleteQueue, for peeks or for actions that take an ARN,
// because those would be pointless on a new queue.
func (req *request) autoCreate(name string) (core.Queue, error) {
	kind := core.KindStandard
	if strings.HasSuffix(name, fifoSuffix) {
		kind = core.KindFIFO
	}
	cfg := core.DefaultQueueConfig(kind)
	// Enable content-based deduplication on an auto-created FIFO queue, so that sends need no deduplication ID.
	cfg.ContentDedup = kind == core.KindFIFO
	if cfg.ContentDedup {
		cfg.SaveDefaults()
	}
	req.client.ApplyVirtualDefaults(name, &cfg)
	req.server.host.NewQueue(name, &cfg)
	q, _, err := req.client.Declare(uncancelable(), name, cfg)
	return q, err
}

func createQueue(req *request) error {
	if err := req.checkNamed(); err != nil {
		return err
	}
	name := string(req.params.queueName)
	cfg, err := req.newConfig(name)
	if err != nil {
		return err
	}
	q, err := req.client.Queue(uncancelable(), name)
	switch {
	case errors.Is(err, core.ErrNoQueue):
		if req.server.config.Limits == "strict" && req.server.deleted.active(name, req.server.broker.Now()) {
			return fail(faultQueueDeletedRecently, "You must wait 60 seconds after deleting a queue before you can create another with the same name.")
		}
		var created bool
		if q, created, err = req.client.Declare(uncancelable(), name, cfg); err == nil && !created {
			err = req.compareConfig(&q, cfg) // another client created the queue concurrently
		}
	case err == nil:
		err = req.compareConfig(&q, cfg)
		if err != nil && len(q.Config.Inherited) > 0 && req.overridePolicies(q, cfg) {
			err = nil
		}
	}
	if err != nil {
		return err
	}
	return req.writeQueueURL("CreateQueue", name)
}

// overridePolicies handles a CreateQueue request whose attributes differ from those of the existing queue q. It returns
// true if an operator's policies caused all the differences. In that case, it also marks the requested values as
// explicit settings, which take precedence over policies. Without this, adding a policy could break an application that
// repeats the same CreateQueue call at every start.
//
// This happens if something else created the queue, such as the configuration file or auto-creation. The application's
// calls then matched the default values without making them explicit, so a later policy can change them.
func (req *request) overridePolicies(q core.Queue, requested core.QueueConfig) bool {
	_, err := req.client.Configure(uncancelable(), q.Name, func(own *core.QueueConfig) error {
		own.SetExplicit(requested.Explicit...)
		q.Config = *own
		return req.compareConfig(&q, requested)
	})
	return err == nil
}

// checkNamed returns an error if QueueName is missing or empty.
func (req *request) checkNamed() error {
	switch {
	case req.params.queueName == nil:
		return invalidParameter("QueueName", "Must specify a queue name.")
	case len(req.params.queueName) == 0:
		return fail(faultInvalidParameter, "Queue name cannot be empty")
	}
	return nil
}

// newConfig builds the configuration for a CreateQueue request.
func (req *request) newConfig(name string) (core.QueueConfig, error) {
	kind, err := req.requestedKind(name)
	if err != nil {
		return core.QueueConfig{}, err
	}
	cfg := core.DefaultQueueConfig(kind)
	req.client.ApplyVirtualDefaults(name, &cfg)
	if err := req.applyAttributes(&cfg, name, true); err != nil {
		return cfg, err
	}
	return cfg, req.addTags(&cfg, name)
}

// requestedKind reads the request's FifoQueue attribute to choose between a FIFO and a standard queue. It also checks
// that the queue name is valid for that kind of queue.
func (req *request) requestedKind(name string) (core.QueueKind, error) {
	isFIFO := false
	for _, a := range req.params.attributes {
		if a.name.view() != attrFIFOQueue {
			continue
		}
		switch strings.ToLower(a.value.view()) {
		case "true":
			isFIFO = true
		case "false":
			isFIFO = false
		default:
			return 0, invalidAttribute(attrFIFOQueue)
		}
	}
	switch {
	case isFIFO && (!validQueueName(name) || !strings.HasSuffix(name, fifoSuffix)):
		return 0, fail(faultInvalidParameter, "The name of a FIFO queue can only include alphanumeric characters, hyphens, or underscores, must end with .fifo suffix and be 1 to 80 in length.")
	case isFIFO:
		return core.KindFIFO, nil
	case !validQueueName(name) || strings.HasSuffix(name, fifoSuffix):
		return 0, fail(faultInvalidParameter, textQueueName)
	}
	return core.KindStandard, nil
}

// compareConfig handles a CreateQueue request for a queue that already exists. It returns QueueAlreadyExists if any
// requested attribute or tag differs from the queue's.
//
// It also fails if the request and the existing queue disagree on whether the queue is FIFO. The same name does not
// imply the same type, because a queue created outside SQS need not follow the ".fifo" naming rule.
func (req *request) compareConfig(present *core.Queue, wanted core.QueueConfig) error {
	const different = "A queue already exists with the same name and a different value for %s"
	if (present.Config.Kind == core.KindFIFO) != (wanted.Kind == core.KindFIFO) && present.Config.KindPolicy == "" {
		return fail(faultQueueExists, different, "attribute "+attrFIFOQueue)
	}
	w := core.Queue{Name: present.Name, Config: wanted}
	for _, a := range req.params.attributes {
		name := a.name.view()
		asked, _ := req.server.attribute(&w, nil, name)
		if is, _ := req.server.attribute(present, nil, name); is != asked && !sameDocument(is, asked) {
			return fail(faultQueueExists, different, "attribute "+name)
		}
	}
	for key, value := range wanted.Tags {
		if is, ok := present.Config.Tags[key]; !ok || is != value {
			return fail(faultQueueExists, different, "tags ")
		}
	}
	return nil
}

// sameDocument reports whether two JSON objects, such as policies, are equivalent.
func sameDocument(a, b string) bool {
	v, w := documentOf(a), documentOf(b)
	return v != nil && reflect.DeepEqual(v, w)
}

// documentOf parses a JSON policy for comparison with other policies. It removes each statement's label ("Sid"), which
// does not affect the policy's meaning. It returns nil if s is not a JSON object.
func documentOf(s string) map[string]any {
	var d map[string]any
	if err := json.Unmarshal([]byte(s), &d); err != nil {
		return nil
	}
	if single, ok := d["Statement"].(map[string]any); ok {
		d["Statement"] = []any{single}
	}
	statements, _ := d["Statement"].([]any)
	for _, s := range statements {
		if members, ok := s.(map[string]any); ok {
			delete(members, "Sid")
		}
	}
	return d
}

func (req *request) writeQueueURL(action, name string) error {
	req.response.open(action)
	req.response.field("QueueUrl", bytesOf(req.queueURL(name)))
	req.response.close(action, req.id())
	return nil
}

func getQueueURL(req *request) error {
	p := &req.params
	if err := req.checkNamed(); err != nil {
		return err
	}
	name := string(p.queueName)
	if !validQueueName(name) || !req.matchesAccount(p.owner) {
		return core.ErrNoQueue
	}
	if _, err := req.queueNamed(name, req.server.config.AutoCreate == "always"); err != nil {
		return err
	}
	return req.writeQueueURL("GetQueueUrl", name)
}

func deleteQueue(req *request) error {
	name, err := req.queueName()
	if err != nil {
		return err
	}
	if err := req.client.Delete(uncancelable(), name); err != nil {
		return err
	}
	req.server.purged.forget(name)
	if req.server.config.Limits == "strict" {
		req.server.deleted.start(name, req.server.broker.Now())
	}
	req.response.void("DeleteQueue", req.id())
	return nil
}

func purgeQueue(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	if req.server.config.Limits == "strict" && !req.server.purged.start(q.Name, req.server.broker.Now()) {
		return fail(faultPurgeInProgress, "Only one PurgeQueue operation on %s is allowed every 60 seconds.", q.Name)
	}
	if err := req.client.Purge(uncancelable(), q.Name); err != nil {
		req.server.purged.forget(q.Name)
		return err
	}
	req.response.void("PurgeQueue", req.id())
	return nil
}

func getQueueAttributes(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	names, err := req.attributeNames()
	if err != nil {
		return err
	}
	var stats *core.QueueStats
	for _, name := range names {
		if isCount(name) && stats == nil {
			s, err := req.client.Stats(uncancelable(), q.Name)
			if err != nil {
				return err
			}
			stats = &s
		}
	}
	w := &req.response
	w.open("GetQueueAttributes")
	start := w.beginMap("Attributes")
	for _, name := range names {
		if value, ok := req.server.attribute(&q, stats, name); ok {
			w.member("Attribute", name, bytesOf(value))
		}
	}
	w.endMap(start)
	w.close("GetQueueAttributes", req.id())
	return nil
}

// attributeNames returns the names of the requested queue attributes, without duplicates. "All" selects every
// attribute.
func (req *request) attributeNames() ([]string, error) {
	all := attributeList()
	wanted := make([]bool, len(all))
	for _, n := range req.params.names {
		known := false
		for i, name := range all {
			if n.view() == "All" || n.view() == name {
				wanted[i], known = true, true
			}
		}
		if !known {
			return nil, unknownAttribute(n.view())
		}
	}
	names := all[:0]
	for i, name := range all {
		if wanted[i] {
			names = append(names, name)
		}
	}
	return names, nil
}

func setQueueAttributes(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	switch {
	case !req.params.attributesSent:
		return missing("Attributes")
	case len(req.params.attributes) == 0:
		return missing("Attribute.Name")
	}
	// Validate the attributes on a copy of the configuration before changing the queue. Validating a RedrivePolicy
	// requires a lookup of the dead-letter queue. The callback passed to req.configure cannot look up another queue,
	// because it runs with this queue's lock held.
	cfg := q.Config
	if err := req.applyAttributes(&cfg, q.Name, false); err != nil {
		return err
	}
	return req.configure("SetQueueAttributes", q.Name, func(cfg *core.QueueConfig) error {
		return req.setAttributes(cfg, false)
	})
}

// configure applies edit to a queue's configuration and writes an empty success response. The action argument is the
// name of the SQS action being handled.
func (req *request) configure(action, queue string, edit func(*core.QueueConfig) error) error {
	if _, err := req.client.Configure(uncancelable(), queue, edit); err != nil {
		return err
	}
	req.response.void(action, req.id())
	return nil
}
