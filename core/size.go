package core

import (
	"cmp"
	"fmt"
	"math"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// Limits on the size of a message body. See [Client.MaxBodyBytes] for the limit of a node.
const (
	DefaultBodyBytes = 16 << 20  // default of Options.BodyBytes
	MaxBodyBytes     = 100 << 20 // maximum of Options.BodyBytes; any node can have a stored body of this size
)

const (
	// defaultFanoutBytes limits the total stored size of the messages of one publish or transaction, including all copies.
	defaultFanoutBytes = 64 << 20
	maxFanoutBytes     = defaultFanoutBytes * MaxBodyBytes / DefaultBodyBytes
)

// This constant is a compile-time check that a nearly full batch plus the largest operation fits in a Change. If their
// sum is too large, the expression is negative and the conversion to uint does not compile.
const _ = uint(change.MaxBytes - (commit.TargetBatchBytes + 2*maxFanoutBytes + 16<<20)) // see queueOpsList.maxBytes

// ScaleLimit adapts a limit in bytes that suits bodies of DefaultBodyBytes to bodies of bodyBytes. The limit grows in
// proportion, and never shrinks. Every buffer or budget that must hold whole messages gets its size from this function.
func ScaleLimit[T int | int64](limit, bodyBytes T) T {
	return max(limit, T(int64(limit)*int64(bodyBytes)/DefaultBodyBytes))
}

// sizeLimits holds the node's limits on the size of messages and operations.
type sizeLimits struct {
	bodyBytes int // see Options.BodyBytes
	maxCopies int // see opsAttempt.copies
	commit    commitLimits
}

func newSizeLimits(o *Options) sizeLimits {
	bodyBytes := int(min(cmp.Or(o.BodyBytes, DefaultBodyBytes), MaxBodyBytes))
	return sizeLimits{
		bodyBytes: bodyBytes,
		maxCopies: cmp.Or(int(o.CopyBytes/copyBytes), math.MaxInt32),
		commit:    newCommitLimits(o, bodyBytes),
	}
}

func (s *sizeLimits) bodyTooLarge(size int) error {
	return fmt.Errorf("%w: a body of %d bytes exceeds this node's limit of %d (max_message_size)",
		ErrTooLarge, size, s.bodyBytes)
}

// checkSizeSetting refuses a queue's size limit that the node's lower limit would override.
func (s *sizeLimits) checkSizeSetting(cfg *settings.QueueConfig) error {
	if cfg.MaxMessageBytes > int64(s.bodyBytes) {
		return fmt.Errorf("%w: a max_message_size of %d exceeds the node's limit of %d bytes, "+
			"which follows its own max_message_size and memory limit",
			ErrInvalidConfig, cfg.MaxMessageBytes, s.bodyBytes)
	}
	return nil
}

// maxLoads returns how many queues one operation may load for its copies.
//
// They may take as much memory as the copies. The minimum lets a publish load maxDirectOffline queues within the
// quarter after which addBroadcasts lowers its threshold.
func (s *sizeLimits) maxLoads() int {
	return max(4*maxDirectOffline, s.maxCopies/(record.LoadedQueueBytes/copyBytes))
}

// commitLimits bounds the size of one publish or transaction.
type commitLimits struct {
	messages int // total size of the messages; see Options.CommitBytes
	fanout   int // stored size of the messages and all their copies
	// log is the highest value of fanout with which the largest Change fits in the replication log. That Change holds a
	// full batch and twice that value.
	log int
}

// newCommitLimits gives fanout at most 5/16 of the log. The largest Change then takes 5/8 of it, plus a full batch.
func newCommitLimits(o *Options, bodyBytes int) commitLimits {
	log := int(min(cmp.Or(o.LogBytes/16*5, maxFanoutBytes), maxFanoutBytes))
	fanout := min(ScaleLimit(defaultFanoutBytes, bodyBytes), log)
	return commitLimits{
		messages: int(min(cmp.Or(o.CommitBytes, maxFanoutBytes), int64(fanout))),
		fanout:   fanout,
		log:      log,
	}
}

// limits returns the limits of the operation. They are the node's, unless the broker publishes a stored message again that
// it accepted under a higher Options.BodyBytes.
func (l *queueOpsList) limits() commitLimits {
	e := l.publisher.engine
	c := e.sizes.commit
	if l.storedBody > e.sizes.bodyBytes {
		c.fanout = min(ScaleLimit(defaultFanoutBytes, l.storedBody), c.log)
		c.messages = min(c.messages+l.storedBody, c.fanout)
	}
	return c
}

// canRewrite reports whether the replication log can hold a stored record. If not, it came from a backup or through a larger log,
// and must stay in its queue: committing it again would end the lease.
func (c commitLimits) canRewrite(rec []byte) bool { return len(rec) <= 2*c.log }
