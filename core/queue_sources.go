package core

import (
	"context"
	"fmt"
	"strconv"

	"github.com/leasemq/broker/core/change"
)

// The queues that name a dead-letter queue are found by node-wide records, one
// for each of them, written in the Change that creates, configures or deletes
// the source. An index in memory would be smaller, but to build it an open
// would have to read every queue; this way neither an open nor a question costs
// more for queues that it is not about, and standbys have it too.
//
// A dead-letter queue is named, not held: a record goes with its source, not
// with the dead-letter queue, which has its sources again when it comes back
// under its name.

// sourceVersion is the value of such a record.
const sourceVersion = 1

// sourceRecords begins the names of all of them.
const sourceRecords = "source/"

// sourcePrefix begins the names of the records of a dead-letter queue; the
// source's own name ends them. The length in front keeps a name apart from a
// longer one that begins alike.
func sourcePrefix(deadLetter string) string {
	return fmt.Sprintf(sourceRecords+"%03x/%s/", len(deadLetter), deadLetter)
}

// putSource notes, within batch, that the queue called name has changed its
// dead-letter queue; "" is none.
func (batch *commitBatch) putSource(name, before, now string) {
	if before == now {
		return
	}
	if before != "" {
		batch.put(change.Edit{Kind: change.EditDropRecord, Key: []byte(sourcePrefix(before) + name)})
	}
	if now != "" {
		batch.put(change.Edit{Kind: change.EditPutRecord, Key: []byte(sourcePrefix(now) + name), Value: []byte{sourceVersion}})
	}
}

// Sources returns up to max names of the queues whose dead-letter queue is
// called name, which sort after the given one, of queues that c may do anything with.
func (c *Client) Sources(ctx context.Context, name, after string, max int) ([]string, error) {
	if err := c.authorize(0, name); err != nil {
		return nil, err
	}
	if err := c.engine.readBarrier(ctx); err != nil {
		return nil, err
	}
	prefix := sourcePrefix(name)
	var names []string
	err := c.engine.store.Records(prefix, prefix+after, func(record string, _ []byte) bool {
		if source := record[len(prefix):]; c.authorize(0, source) == nil {
			names = append(names, source)
		}
		return len(names) < max
	})
	return names, err
}

// DeadLetterQueues returns up to max names of the queues that other queues name as
// their dead-letter queue, those that c may do anything with, whether they are there
// or not. Shorter names come before longer ones; it goes on behind the given one.
func (c *Client) DeadLetterQueues(ctx context.Context, after string, max int) ([]string, error) {
	if err := c.engine.readBarrier(ctx); err != nil {
		return nil, err
	}
	var names []string
	from := ""
	if after != "" {
		from = afterSources(after)
	}
	for len(names) < max {
		name := ""
		err := c.engine.store.Records(sourceRecords, from, func(record string, _ []byte) bool {
			name = deadLetterOf(record)
			return false
		})
		if err != nil || name == "" {
			return names, err
		}
		if c.authorize(0, name) == nil {
			names = append(names, name)
		}
		from = afterSources(name) // however many sources it has
	}
	return names, nil
}

// afterSources sorts after the records of a dead-letter queue: no name has that byte.
func afterSources(deadLetter string) string { return sourcePrefix(deadLetter) + "\xff" }

// deadLetterOf returns the dead-letter queue that a record is of; "" if it is of none.
func deadLetterOf(record string) string {
	const digits = 3
	rest := record[len(sourceRecords):]
	if len(rest) <= digits {
		return ""
	}
	n, err := strconv.ParseUint(rest[:digits], 16, 16)
	if rest = rest[digits+1:]; err != nil || int(n) > len(rest) {
		return ""
	}
	return rest[:n]
}
