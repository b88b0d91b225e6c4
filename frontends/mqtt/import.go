package mqtt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt/internal/mosquittodb"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/mqtt/wire"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/plugins"
)

const (
	// An import waits for the disk after this many messages or bytes.
	importBatchMessages = 1000
	importBatchBytes    = 4 << 20

	maxReportedTopics = 20 // skipped messages that get a log line of their own
)

// ImportState copies the retained messages from the file that mqtt.import_retained names, unless it has done so before. The
// node calls it before it serves clients, and does not serve them after an error.
func (p *Plugin) ImportState(ctx context.Context, b plugins.Broker) error {
	path := p.config.ImportRetained
	if path == "" || p.host.Shard != core.HomeShard {
		return nil
	}
	i := retainedImport{broker: b, client: b.Client(core.Principal{Broker: true}), log: p.host.Logger.With("file", path)}
	err := i.run(ctx, path)
	if err == nil || ctx.Err() != nil {
		return err
	}
	advice := "to start without them, rename that file"
	if errors.Is(err, core.ErrDiskFull) {
		advice = "make room for them, and start again"
	}
	return fmt.Errorf("import the retained messages from %s: %w; %s", path, err, advice)
}

// retainedImport copies Mosquitto's retained messages. Publishing one again only replaces it, so an import that was
// interrupted can start from the beginning.
type retainedImport struct {
	broker plugins.Broker
	client *core.Client
	log    *slog.Logger

	imported, skipped int
	pending           []chan error // the results of the publishes since the last wait
	pendingBytes      int
}

func (i *retainedImport) run(ctx context.Context, path string) error {
	progress, err := i.client.Record(ctx, state.Import)
	if err != nil || string(progress) == state.ImportEnded {
		return err
	}
	interrupted := string(progress) == state.ImportBegun
	file, err := os.Open(path)
	switch {
	case errors.Is(err, fs.ErrNotExist) && interrupted:
		return i.record(ctx, state.ImportEnded) // the file must not overwrite what clients publish from now on
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	defer file.Close()

	inUse, err := i.hasRetained(ctx)
	if err != nil {
		return err
	}
	if inUse && !interrupted {
		i.log.Warn("retained messages not imported, because this broker already has some")
	} else if err := i.copyAll(ctx, file); err != nil {
		return err
	}
	return i.record(ctx, state.ImportEnded)
}

func (i *retainedImport) record(ctx context.Context, progress string) error {
	return transact(ctx, i.client, func(tx *core.Tx) error { return tx.PutRecord(state.Import, []byte(progress)) })
}

func (i *retainedImport) hasRetained(ctx context.Context) (found bool, err error) {
	err = i.client.Retained().Visit(ctx, "#", "", func(string, *core.Stored) bool {
		found = true
		return false
	})
	return found, err
}

// copyAll imports nothing from a file that is damaged.
func (i *retainedImport) copyAll(ctx context.Context, file *os.File) error {
	info, err := file.Stat()
	if err != nil {
		return err
	}
	db, err := mosquittodb.Open(file, info.Size())
	if err != nil {
		return err
	}
	if err := i.record(ctx, state.ImportBegun); err != nil {
		return err
	}
	if err := db.Retained(func(m *mosquittodb.Message) error { return i.publish(ctx, m) }); err != nil {
		return err
	}
	if err := i.wait(ctx); err != nil {
		return err
	}
	i.log.Info("retained messages imported", "messages", i.imported, "skipped", i.skipped)
	if db.Sessions > 0 {
		i.log.Warn("sessions and their queued messages were not imported; see docs/migrate/mosquitto.md",
			"sessions", db.Sessions, "queued_messages", db.Queued)
	}
	return nil
}

// publish starts to store one message. It skips a message that has expired, or that no client could publish here.
func (i *retainedImport) publish(ctx context.Context, m *mosquittodb.Message) error {
	if !m.ExpiresAt.IsZero() {
		left := m.ExpiresAt.Unix() - time.UnixMilli(i.broker.Now()).Unix()
		if left <= 0 {
			return nil
		}
		m.HasExpiry = true
		m.Expiry = uint32(min(left, math.MaxUint32))
	}
	topic := string(m.Topic)
	if reservedTopic(topic) || m.Invalid != nil {
		i.skip(topic, cmp.Or(m.Invalid, errReservedTopic))
		return nil
	}
	decoder := newPublishDecoder(m.User, m.ClientID, wire.V5)
	request := decoder.message(topic, &m.Publish)
	request.Unreliable = false // a full disk must be an error, even with QoS 0
	result := make(chan error, 1)
	err := i.client.PublishTopicAsync(request, func(_ []core.TopicResult, err error) { result <- err })
	if errmatch.Any(err, core.ErrTooLarge, core.ErrInvalidTopic, core.ErrInvalidArgument) {
		i.skip(topic, err)
		return nil
	}
	if err != nil {
		return err
	}
	i.imported++
	i.pending = append(i.pending, result)
	i.pendingBytes += len(m.Payload)
	if len(i.pending) >= importBatchMessages || i.pendingBytes >= importBatchBytes {
		return i.wait(ctx)
	}
	return nil
}

func (i *retainedImport) skip(topic string, reason error) {
	i.skipped++
	if i.skipped <= maxReportedTopics {
		i.log.Warn("retained message not imported", "topic", fmt.Sprintf("%.200s", topic), "reason", reason)
	}
}

// wait waits until the pending messages are stored.
func (i *retainedImport) wait(ctx context.Context) error {
	for _, result := range i.pending {
		select {
		case err := <-result:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	i.pending = i.pending[:0]
	i.pendingBytes = 0
	return nil
}
