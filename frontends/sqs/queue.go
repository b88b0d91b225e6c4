package sqs

import (
	"context"
	"encoding/base64"
	"encoding/json/v2"
	"errors"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/internal/awswire"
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
	if err != nil {
		return name, err
	}
	if req.server.config.AutoCreate == "never" {
		return name, req.enforcePolicyOf(name)
	}
	// Create a missing queue before the operation, not after the operation has failed with ErrNoQueue. That error
	// also ends a long poll whose queue is deleted while it waits, and creating the queue in response would undo
	// the deletion.
	_, err = req.queueNamed(name, true)
	return name, err
}

// queueNamed looks up a queue, creating it if it is missing and the create flag is set. It fails if the queue's policy
// forbids the request.
func (req *request) queueNamed(name string, create bool) (core.Queue, error) {
	q, err := req.client.Queue(uncancelable(), name)
	if errors.Is(err, core.ErrNoQueue) && create && validQueueName(name) {
		q, err = req.autoCreate(name)
	}
	if err != nil {
		return q, err
	}
	return q, req.enforcePolicy(&q, req.action)
}

// autoCreate creates a queue on first use. It is not called for DeleteQueue, for peeks or for actions that take an ARN,
// because those would be pointless on a new queue.
func (req *request) autoCreate(name string) (core.Queue, error) {
	kind := settings.KindStandard
	if strings.HasSuffix(name, fifoSuffix) {
		kind = settings.KindFIFO
	}
	cfg := req.server.config.queueDefaults(kind)
	req.client.ApplyVirtualDefaults(name, &cfg)
	cfg.AutoCreated = true
	q, _, err := req.client.Declare(uncancelable(), name, cfg)
	return q, lastingQuota(err)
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
		if req.server.config.hasCooldowns() && req.server.deleted.active(name, req.server.broker.Now()) {
			return fail(faultQueueDeletedRecently,
				"You must wait 60 seconds after deleting a queue before you can create another with the same name.")
		}
		var created bool
		if q, created, err = req.client.Declare(uncancelable(), name, cfg); err == nil && !created {
			err = req.compareConfig(&q, cfg) // another client created the queue concurrently
		}
	case err == nil:
		err = req.createAgain(q, cfg)
	}
	if err != nil {
		return lastingQuota(err)
	}
	return req.writeQueueURL("CreateQueue", name)
}

// createAgain handles a CreateQueue request for the existing queue q.
func (req *request) createAgain(q core.Queue, requested settings.QueueConfig) error {
	if err := req.enforcePolicy(&q, req.action); err != nil {
		return err
	}
	err := req.compareConfig(&q, requested)
	mayOverride := len(q.Config.Inherited) > 0 || q.Config.GeneratesDedupIDs()
	if err != nil && mayOverride && req.overridePolicies(q, requested) {
		err = nil
	}
	if err == nil && requested.Attributes[attrManagedEncryption] == "true" && leavesEncryptionOpen(&q.Config) {
		// Provisioning tools read the attribute back. A client that may not change the queue still gets its URL.
		_, _ = req.client.Configure(uncancelable(), q.Name, func(own *settings.QueueConfig) error {
			own.Attributes = maps.Clone(own.Attributes)
			storeAttribute(own, attrManagedEncryption, "true")
			return nil
		})
	}
	return err
}

// leavesEncryptionOpen reports whether nobody has chosen a type of encryption for a queue, or chosen none.
func leavesEncryptionOpen(c *settings.QueueConfig) bool {
	return c.Attributes[attrManagedEncryption] == "" && c.Attributes[attrKMSKey] == ""
}

// overridePolicies handles a CreateQueue request whose attributes differ from those of the existing queue q. It returns
// true if an operator's policies caused all the differences. In that case, it also marks the requested values as
// explicit settings, which take precedence over policies. Without this, adding a policy could break an application that
// repeats the same CreateQueue call at every start.
//
// This happens if something else created the queue, such as the configuration file or auto-creation. The application's
// calls then matched the default values without making them explicit, so a later policy can change them. Likewise,
// the request may turn on content-based deduplication for an auto-created queue.
func (req *request) overridePolicies(q core.Queue, requested settings.QueueConfig) bool {
	_, err := req.client.Configure(uncancelable(), q.Name, func(own *settings.QueueConfig) error {
		if own.GeneratesDedupIDs() {
			own.ContentDedup = requested.ContentDedup
		}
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
func (req *request) newConfig(name string) (settings.QueueConfig, error) {
	kind, err := req.requestedKind(name)
	if err != nil {
		return settings.QueueConfig{}, err
	}
	cfg := req.server.config.queueDefaults(kind)
	req.client.ApplyVirtualDefaults(name, &cfg)
	if err := req.applyAttributes(&cfg, name, true); err != nil {
		return cfg, err
	}
	return cfg, req.addTags(&cfg, name)
}

// requestedKind reads the request's FifoQueue attribute to choose between a FIFO and a standard queue. It also checks
// that the queue name is valid for that kind of queue.
func (req *request) requestedKind(name string) (settings.QueueKind, error) {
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
	case req.existsOutsideRules(name):
	case isFIFO && (!validQueueName(name) || !strings.HasSuffix(name, fifoSuffix)):
		return 0, fail(faultInvalidParameter, "The name of a FIFO queue can only include alphanumeric characters, "+
			"hyphens, or underscores, must end with .fifo suffix and be 1 to 80 in length.")
	case !isFIFO && (!validQueueName(name) || strings.HasSuffix(name, fifoSuffix)):
		return 0, fail(faultInvalidParameter, textQueueName)
	}
	if isFIFO {
		return settings.KindFIFO, nil
	}
	return settings.KindStandard, nil
}

// existsOutsideRules reports whether the named queue exists although SQS could not have created it. Many clients call
// CreateQueue only to get the URL of a queue, so that must work for such a queue too.
func (req *request) existsOutsideRules(name string) bool {
	if !req.usable(name) || req.client.Check(core.OnQueue(access.See, name)) != nil {
		return false
	}
	q, err := req.client.Queue(uncancelable(), name)
	if err != nil {
		return false
	}
	return !validQueueName(name) || (q.Config.Kind == settings.KindFIFO) != strings.HasSuffix(name, fifoSuffix)
}

// compareConfig handles a CreateQueue request for a queue that already exists. It returns QueueAlreadyExists if any
// requested attribute or tag differs from the queue's.
//
// It also fails if the request and the existing queue disagree on whether the queue is FIFO. The same name does not
// imply the same type, because a queue created outside SQS need not follow the ".fifo" naming rule.
func (req *request) compareConfig(present *core.Queue, wanted settings.QueueConfig) error {
	const different = "A queue already exists with the same name and a different value for %s"
	if (present.Config.Kind == settings.KindFIFO) != (wanted.Kind == settings.KindFIFO) &&
		present.Config.KindPolicy == "" {
		return fail(faultQueueExists, different, "attribute "+attrFIFOQueue)
	}
	w := core.Queue{Name: present.Name, Config: wanted}
	for _, a := range req.params.attributes {
		name := a.name.view()
		comparedByElasticMQ := []string{attrVisibility, attrDelay, attrWait, attrRedrive, attrContentDedup}
		protects := name == attrPolicy && req.server.enforcesPolicies()
		if req.server.config.lenient() && !protects && !slices.Contains(comparedByElasticMQ, name) {
			continue // an imported file cannot declare it
		}
		if name == attrManagedEncryption && leavesEncryptionOpen(&present.Config) {
			continue // true is the default on AWS, and false here
		}
		if name == attrRetention &&
			wanted.Retention == settings.DefaultRetention &&
			present.Config.Retention == 0 &&
			!slices.Contains(present.Config.Explicit, "retention") {
			// Many clients spell out the default, which is no reason to fail on an operator's queue or to limit it.
			continue
		}
		asked, _ := req.attribute(&w, nil, name)
		is, _ := req.attribute(present, nil, name)
		if is != asked && !sameDocument(req.inRegion(is), req.inRegion(asked)) {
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
	v := documentOf(a)
	w := documentOf(b)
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
	if !req.usable(name) {
		return core.ErrNoQueue
	}
	if err := req.checkAccount(p.owner); err != nil {
		return err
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
	if err := req.enforcePolicyOf(name); err != nil {
		return err
	}
	if err := req.client.Delete(uncancelable(), name); err != nil {
		return err
	}
	req.server.purged.forget(name)
	if req.server.config.hasCooldowns() {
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
	if req.server.config.hasCooldowns() && !req.server.purged.start(q.Name, req.server.broker.Now()) {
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
		if value, ok := req.attribute(&q, stats, name); ok {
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
	wanted := make([]bool, len(attributeList))
	for _, n := range req.params.names {
		known := false
		for i, name := range attributeList {
			if n.view() == "All" || n.view() == name {
				wanted[i] = true
				known = true
			}
		}
		if !known && !req.server.config.lenient() {
			return nil, unknownAttribute(n.view())
		}
	}
	names := make([]string, 0, len(attributeList))
	for i, name := range attributeList {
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
	req.dropUnchanged(&q)
	// Validate the attributes on a copy of the configuration before changing the queue. Validating a RedrivePolicy
	// requires a lookup of the dead-letter queue. The callback passed to req.configure cannot look up another queue,
	// because it runs with this queue's lock held.
	cfg := q.Config
	if err := req.applyAttributes(&cfg, q.Name, false); err != nil {
		return err
	}
	return req.configure("SetQueueAttributes", q.Name, func(cfg *settings.QueueConfig) error {
		return req.setAttributes(cfg, false)
	})
}

// configure applies edit to a queue's configuration and writes an empty success response. The action argument is the
// name of the SQS action being handled.
func (req *request) configure(action, queue string, edit func(*settings.QueueConfig) error) error {
	if _, err := req.client.Configure(uncancelable(), queue, edit); err != nil {
		return lastingQuota(err)
	}
	req.response.void(action, req.id())
	return nil
}

// maxCooldowns limits how many recently purged queues the server remembers. The same limit applies separately to
// recently deleted queues. A queue that does not fit is not remembered, so it can be purged again or recreated without
// the usual one-minute wait.
const maxCooldowns = 10_000

// cooldownMillis is how long clients must wait before purging a queue again or recreating a deleted queue. Earlier
// attempts fail with PurgeQueueInProgress or QueueDeletedRecently.
const cooldownMillis = int64(time.Minute / time.Millisecond)

// cooldowns tracks the queues that were purged or deleted in the last minute. During that minute, AWS refuses to purge
// the queue again or to recreate it.
//
// This state is kept only in memory. Losing it in a restart is harmless, because the wait exists only to mimic AWS.
type cooldowns struct {
	mu sync.Mutex
	at map[string]int64 // when each queue was purged or deleted, in Unix milliseconds
}

// start begins a cooldown for the named queue. It returns false if the queue is already in a cooldown.
func (r *cooldowns) start(name string, now int64) (fresh bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.activeLocked(name, now) {
		return false
	}
	if r.at == nil {
		r.at = make(map[string]int64)
	}
	if len(r.at) >= maxCooldowns {
		for n := range r.at {
			if !r.activeLocked(n, now) {
				delete(r.at, n)
			}
		}
	}
	if len(r.at) < maxCooldowns {
		r.at[name] = now
	}
	return true
}

// active reports whether the named queue is in its cooldown period.
func (r *cooldowns) active(name string, now int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.activeLocked(name, now)
}

func (r *cooldowns) activeLocked(name string, now int64) bool {
	at, ok := r.at[name]
	return ok && now-at < cooldownMillis
}

// forget ends the cooldown for the named queue.
func (r *cooldowns) forget(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.at, name)
}

// maxList is the maximum number of queues in a response.
const maxList = 1000

func listQueues(req *request) error {
	return req.list("ListQueues", "QueueUrls", func(ctx context.Context, after string) ([]string, error) {
		return req.client.Queues(ctx, string(req.params.prefix), after, maxList)
	})
}

func listDeadLetterSourceQueues(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	return req.list("ListDeadLetterSourceQueues", "queueUrls", func(ctx context.Context, after string) ([]string, error) {
		return req.client.Sources(ctx, q.Name, after, maxList)
	})
}

// list writes one page of queue URLs to the response.
//
// The names callback supplies the queue names, in order, starting after the name in its "after" argument. Each call
// must return maxList names, or all remaining names if there are fewer.
func (req *request) list(action, member string, names func(ctx context.Context, after string) ([]string, error)) error {
	limit, after, err := req.page()
	if err != nil {
		return err
	}
	// Fetch one extra name to find out whether there is another page.
	found, err := req.listNames(after, limit+1, names)
	if err != nil {
		return err
	}
	w := &req.response
	w.open(action)
	if more := len(found) > limit; more {
		found = found[:limit]
		// Return NextToken only if the request set MaxResults. A client that did not ask for pagination may fail on a
		// response that has the token.
		if req.params.maxResults.isSet() {
			w.field("NextToken", bytesOf(base64.StdEncoding.EncodeToString(bytesOf(found[limit-1]))))
		}
	}
	if len(found) > 0 {
		w.beginList(member)
		base := req.queueURL("")
		for _, name := range found {
			w.element("QueueUrl", bytesOf(base+url.PathEscape(name)))
		}
		w.endList()
	} else {
		w.emptyList(member)
	}
	w.close(action, req.id())
	return nil
}

// page parses the pagination parameters. It returns the page size and the last queue name of the previous page.
func (req *request) page() (limit int, after string, err error) {
	p := &req.params
	limit = maxList
	if p.maxResults.isSet() {
		if p.maxResults.n < 1 || p.maxResults.n > maxList {
			return 0, "", invalidParameter("MaxResults", "MaxResults must be an integer between 1 and 1000.")
		}
		limit = int(p.maxResults.n)
	}
	if len(p.nextToken) > 0 {
		b, err := base64.StdEncoding.DecodeString(p.nextToken.view())
		if err != nil || !req.usable(string(b)) {
			return 0, "", fail(faultInvalidParameter, "Invalid or expired next token.")
		}
		after = string(b)
	}
	return limit, after, nil
}

// listNames returns queue names in order, up to the given limit. It skips internal queues. The callback fetches the
// names one page at a time.
func (req *request) listNames(
	after string, limit int, names func(ctx context.Context, after string) ([]string, error),
) ([]string, error) {
	var found []string
	for {
		page, err := names(uncancelable(), after)
		if err != nil {
			return nil, err
		}
		for _, name := range page {
			after = name
			if req.usable(name) {
				if found = append(found, name); len(found) == limit {
					return found, nil
				}
			}
		}
		if len(page) < maxList {
			return found, nil
		}
		// Avoid reading the names of internal queues, such as "mqtt/x". Other protocols can create many of those.
		//
		// If the page ends with "mqtt/x", skip ahead to "mqtt/" plus the byte 0xFF. This key sorts after every name
		// that starts with "mqtt/", because 0xFF is greater than any UTF-8 byte.
		if root := after[:strings.IndexByte(after, '/')+1]; req.client.ReservedQueue(root) {
			after = root + "\xff"
		}
	}
}

// Tag limits. Lengths are in characters.
const (
	maxTags     = 50
	maxTagKey   = 128
	maxTagValue = 256
)

// reservedTag is the prefix of the tag keys that AWS reserves for itself. It is matched without regard to case.
const reservedTag = "aws:"

func tagQueue(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	if req.params.tagCount == 0 {
		return missing("Tags")
	}
	return req.configure("TagQueue", q.Name, func(cfg *settings.QueueConfig) error {
		adoptTags(cfg, &q.Config)
		return req.addTags(cfg, q.Name)
	})
}

// adoptTags copies the tags that a queue inherits from a policy to its own configuration, so that changing one tag
// keeps the others.
func adoptTags(own, effective *settings.QueueConfig) {
	if effective.InheritedFrom("tags") != "" && !slices.Contains(own.Explicit, "tags") {
		own.Tags = maps.Clone(effective.Tags)
		own.SetExplicit("tags")
	}
}

func untagQueue(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	if len(req.params.tagKeys) == 0 {
		return missing("TagKeys")
	}
	for _, key := range req.params.tagKeys {
		if err := checkTagKey(key); err != nil && !req.server.config.lenient() {
			return err
		}
	}
	return req.configure("UntagQueue", q.Name, func(cfg *settings.QueueConfig) error {
		adoptTags(cfg, &q.Config)
		for _, key := range req.params.tagKeys {
			delete(cfg.Tags, key.view())
		}
		return nil
	})
}

func listQueueTags(req *request) error {
	q, err := req.queue()
	if err != nil {
		return err
	}
	w := &req.response
	w.open("ListQueueTags")
	start := w.beginMap("Tags")
	for _, key := range slices.Sorted(maps.Keys(q.Config.Tags)) {
		w.tagMember(key, q.Config.Tags[key])
	}
	w.endMap(start)
	w.close("ListQueueTags", req.id())
	return nil
}

// addTags validates the request's tags and adds them to cfg, overwriting existing keys.
func (req *request) addTags(cfg *settings.QueueConfig, name string) error {
	tooMany := req.params.tagCount > maxTags
	for _, t := range req.params.tags {
		tolerated := req.server.config.lenient() && awswire.ValidText(t.name) && awswire.ValidText(t.value)
		if err := checkTag(t); err != nil && !tolerated {
			return err
		}
		if cfg.Tags == nil {
			cfg.Tags = make(map[string]string, len(req.params.tags))
		}
		cfg.Tags[string(t.name)] = string(t.value)
	}
	if tooMany || len(cfg.Tags) > maxTags {
		return fail(faultInvalidParameter, "Too many tags added for queue %s.", name)
	}
	return nil
}

func checkTag(t pair) error {
	if err := checkTagKey(t.name); err != nil {
		return err
	}
	switch {
	case utf8.RuneCount(t.value) > maxTagValue:
		return fail(faultInvalidParameter, "Tag values must be between 0 and 256 characters in length.")
	case !validTagText(t.value):
		return fail(faultInvalidParameter,
			"Tag values can only include letters, digits, white space, and the characters _ . : / = + - @.")
	}
	return nil
}

func checkTagKey(key text) error {
	switch n := utf8.RuneCount(key); {
	case n == 0 || n > maxTagKey:
		return fail(faultInvalidParameter, "Tag keys must be between 1 and 128 characters in length.")
	case !validTagText(key):
		return fail(faultInvalidParameter,
			"Tag keys can only include letters, digits, white space, and the characters _ . : / = + - @.")
	case hasPrefixFold(key, reservedTag):
		return fail(faultInvalidParameter, "Caller is an end user and not allowed to mutate system tags")
	}
	return nil
}

// validTagText reports whether t contains only characters that AWS allows in tags.
func validTagText(t text) bool {
	if !awswire.ValidText(t) {
		return false
	}
	for _, r := range t.view() {
		switch {
		case unicode.IsLetter(r), unicode.IsMark(r), unicode.IsNumber(r), unicode.IsSpace(r):
		case r == '_', r == '.', r == ':', r == '/', r == '=', r == '+', r == '-', r == '@':
		default:
			return false
		}
	}
	return true
}
