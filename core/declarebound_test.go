package core_test

import (
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/storage"
)

// changeTap is a Committer that records queue and binding writes.
type changeTap struct {
	core.Committer
	mu   sync.Mutex
	seen [][]change.EditKind // edit kinds, one slice per Change
}

func (c *changeTap) Submit(ch *change.Change, done func(change.Pos, error)) {
	var kinds []change.EditKind
	for _, e := range ch.Edits {
		if e.Kind == change.EditPutQueue || e.Kind == change.EditPutRecord && strings.HasPrefix(string(e.Key), "binding/") {
			kinds = append(kinds, e.Kind)
		}
	}
	c.mu.Lock()
	if kinds != nil {
		c.seen = append(c.seen, kinds)
	}
	c.mu.Unlock()
	c.Committer.Submit(ch, done)
}

// Declare must commit a new queue and its bindings atomically, so that a crash cannot leave the queue without
// them.
func TestDeclareBound(t *testing.T) {
	fs := vfs.NewMem()
	open := func() (*core.Client, *changeTap, func()) {
		db, boot, err := storage.Open(storage.Options{Dir: "data", FS: fs, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		tap := &changeTap{Committer: db}
		e, err := core.Open(core.Options{Store: db, Committer: tap, Boot: boot, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		return e.Client(core.Principal{}), tap, func() {
			if err := e.Close(); err != nil {
				t.Error(err)
			}
			if err := db.Close(); err != nil {
				t.Error(err)
			}
		}
	}
	c, tap, end := open()
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	b := core.Binding{Filter: "a/+", Options: core.BindingOptions{Data: []byte("x")}}
	if _, created, err := c.Declare(t.Context(), "q", cfg, b); !created || err != nil {
		t.Fatalf("Declare returned created=%v, error %v; want a new queue", created, err)
	}
	want := [][]change.EditKind{{change.EditPutQueue, change.EditPutRecord}}
	if !slices.EqualFunc(tap.seen, want, slices.Equal) {
		t.Errorf("the committed Changes have the edit kinds %v, want %v: one Change with both the queue and its binding", tap.seen, want)
	}
	b.Filter = "b"
	if _, created, err := c.Declare(t.Context(), "q", cfg, b); created || err != nil {
		t.Errorf("second Declare returned created=%v, error %v; want the existing queue", created, err)
	}
	if _, _, err := c.Declare(t.Context(), "r", cfg, core.Binding{Filter: "a/#/b"}); !errors.Is(err, core.ErrInvalidTopic) {
		t.Errorf("Declare with an invalid filter returned %v, want ErrInvalidTopic", err)
	}
	if _, err := c.Queue(t.Context(), "r"); err != core.ErrNoQueue {
		t.Errorf("Queue after a failed Declare returned %v, want ErrNoQueue", err)
	}
	for range 2 {
		got, err := c.Bindings(t.Context(), "q", "", 10)
		if err != nil || len(got) != 1 || got[0].Filter != "a/+" || string(got[0].Options.Data) != "x" {
			t.Errorf("Bindings = %+v, %v; want one binding for a/+ with data x", got, err)
		}
		out, err := c.PublishTopic(t.Context(), core.TopicPublish{Topic: "a/b", Messages: []core.Message{{Body: []byte("m")}}}, nil)
		if err != nil || out[0].Matched != 1 {
			t.Errorf("publish returned %+v, %v; want one matched queue", out, err)
		}
		end()
		c, _, end = open()
	}
	end()
}
