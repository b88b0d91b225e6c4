package jsonschema

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/storage"
)

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("%s: got error %v, want %v", what, got, want)
	}
}

// validatedOrders returns a user who may only write to the queue and the topic "orders", and one who manages everything.
func validatedOrders(t *testing.T) (writer, manager *core.Client) {
	order := schemaFile(t, orderSchema)
	p := start(t, Rule{Queue: "orders", SchemaFile: order}, Rule{Topic: "orders", SchemaFile: order}, Rule{Queue: "own-checked", SchemaFile: order})
	acl, err := access.Parse(strings.NewReader("user writer\nqueue all own*\nqueue write orders\ntopic #\nuser manager\nqueue all *\ntopic read #"))
	wantError(t, "ACL", err, nil)
	log := slog.New(slog.DiscardHandler)
	db, boot, err := storage.Open(storage.Options{Memory: true, Logger: log, Profile: storage.Profile{MemTableBytes: 1 << 20, CacheBytes: 4 << 20}})
	wantError(t, "open the store", err, nil)
	e, err := core.Open(core.Options{
		Store: db, Committer: db, Boot: boot, Logger: log, Interceptors: []core.Interceptor{p},
		Users: &usertest.Users{Access: func() *access.Policy { return acl }},
	})
	wantError(t, "open the engine", err, nil)
	t.Cleanup(func() { wantError(t, "close", errors.Join(e.Close(), db.Close()), nil) })
	_, _, err = e.Client(core.Principal{Broker: true}).Declare(t.Context(), "orders", settings.QueueConfig{}, core.Binding{Filter: "orders"})
	wantError(t, "declare", err, nil)
	return e.Client(core.Principal{Name: "writer"}), e.Client(core.Principal{Name: "manager"})
}

func TestForwardingRulesDoNotEvadeASchema(t *testing.T) {
	writer, manager := validatedOrders(t)
	valid, invalid := core.Message{Body: []byte(`{"id": 1}`)}, core.Message{Body: []byte(`{}`)}
	for i, rule := range []settings.Forwarding{{ForwardTo: "orders"}, {CopyTo: []string{"orders"}}, {PublishTopic: "orders"}, {ForwardTo: "own0"}} {
		queue := fmt.Sprint("own", i)
		_, _, err := writer.Declare(t.Context(), queue, settings.QueueConfig{})
		tx := writer.Begin()
		wantError(t, "send before the rule exists", cmp.Or(err, tx.Publish(queue, invalid)), nil)
		_, err = writer.Configure(t.Context(), queue, func(c *settings.QueueConfig) error { c.Forwarding = rule; return nil })
		wantError(t, "configure", err, nil)
		_, err = tx.Commit(t.Context())
		wantError(t, "commit to "+queue, err, core.ErrRejected)

		_, err = writer.Publish(t.Context(), queue, []core.Message{valid, invalid}, nil)
		if rejected, ok := errors.AsType[*core.InterceptError](err); !ok || rejected.Index != 1 {
			t.Errorf("%+v: got error %v, want a rejection of the second message", rule, err)
		}
		_, err = writer.Publish(t.Context(), queue, []core.Message{valid}, nil)
		wantError(t, "valid message", err, nil)
		if stats, err := manager.Stats(t.Context(), "orders"); stats.Messages != int64(i+1) {
			t.Fatalf("%+v: got %d messages and error %v, want %d", rule, stats.Messages, err, i+1)
		}
	}
}

func TestUnvalidatedRoutesNeedTheManagePermission(t *testing.T) {
	writer, manager := validatedOrders(t)
	for _, c := range []struct {
		client *core.Client
		source string
		want   error
	}{{writer, "own", core.ErrForbidden}, {writer, "own-checked", nil}, {manager, "other", nil}} {
		_, _, err := c.client.Declare(t.Context(), c.source, settings.QueueConfig{})
		wantError(t, "declare", err, nil)
		_, err = c.client.Configure(t.Context(), c.source, func(c *settings.QueueConfig) error {
			c.Redelivery.DeadLetterQueue, c.Redelivery.MaxReceives = "orders", 1
			return nil
		})
		wantError(t, "dead letters of "+c.source, err, c.want)
		_, err = c.client.StartMove(t.Context(), core.MoveOptions{Source: c.source, Destination: "orders"})
		wantError(t, "move from "+c.source, err, c.want)
	}
	memory := settings.QueueConfig{Kind: settings.KindMemory, Redelivery: settings.Redelivery{DeadLetterQueue: "orders", MaxReceives: 1}}
	_, err := writer.DeclareMemory("own-memory", memory, writer.NewOwner(), nil)
	wantError(t, "dead letters of a memory queue", err, core.ErrForbidden)
	for topic, want := range map[string]error{"other": core.ErrForbidden, "orders": nil} {
		wantError(t, "subscription to "+topic, core.Subscription{Topic: topic, DeadLetterQueue: "orders"}.Authorize(writer), want)
	}
}

func TestTopicsDoNotEvadeTheSchemaOfAQueue(t *testing.T) {
	writer, reader := validatedOrders(t)
	_, _, err := writer.Declare(t.Context(), "own-checked", settings.QueueConfig{}, core.Binding{Filter: "all"}, core.Binding{Filter: "some", Options: core.BindingOptions{Selector: "color = 'red'"}})
	wantError(t, "bind", cmp.Or(err, reader.Bind(t.Context(), core.Binding{Filter: "read", Queue: "orders"})), nil)
	invalid, red := []byte(`{}`), []core.Attribute{{Name: "color", Type: "String", Value: []byte("red")}}
	for name, c := range map[string]struct {
		topic   string
		message core.Message
		want    error
	}{
		"valid":             {"all", core.Message{Body: []byte(`{"id": 1}`)}, nil},
		"invalid":           {"all", core.Message{Body: invalid}, core.ErrRejected},
		"large":             {"all", core.Message{Body: make([]byte, 1<<20)}, core.ErrRejected},
		"delayed":           {"all", core.Message{Body: invalid, Delay: time.Hour}, core.ErrRejected},
		"selected":          {"some", core.Message{Body: invalid, Attributes: red}, core.ErrRejected},
		"not selected":      {"some", core.Message{Body: invalid}, nil},
		"bound by a reader": {"read", core.Message{Body: invalid}, nil},
	} {
		_, err := writer.PublishTopic(t.Context(), core.TopicPublish{Topic: c.topic, Messages: []core.Message{c.message}}, nil)
		wantError(t, name, err, c.want)
	}
	_, _, err = writer.Declare(t.Context(), "own", settings.QueueConfig{Forwarding: settings.Forwarding{PublishTopic: "all"}})
	wantError(t, "declare", err, nil)
	_, err = writer.Publish(t.Context(), "own", []core.Message{{Body: invalid}}, nil)
	wantError(t, "forwarded", err, core.ErrRejected)
	if stats, err := writer.Stats(t.Context(), "own-checked"); stats.Messages != 1 {
		t.Errorf("got %d messages and error %v, want 1", stats.Messages, err)
	}
}
