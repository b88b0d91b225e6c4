package push

import (
	"time"
	"unsafe"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/internal/tcpinfo"
)

// Estimates of memory use, including goroutine stacks.
const (
	connBytes      = 12 << 10
	webSocketBytes = 32 << 10
	lingerBytes    = 48 << 10 // a closing WebSocket or TLS connection, whose buffers may have grown
	consumerBytes  = 1 << 10
)

// recheckInterval is how long a consumer waits for memory for one message. It then reads its queue again, because
// another consumer may have taken the message.
const recheckInterval = 10 * time.Second

// evict closes the connection of a user who holds too much memory.
func (c *Conn) evict() {
	c.Lock()
	c.server.evictions.Warn(c.Socket.RemoteAddr(), "user", c.Client.Principal().Name)
	if c.BufferedLocked() >= budget.SmallBytes { // the output is worth freeing, so do not wait for the client to read it
		c.AbortLocked()
	}
	c.Unlock()
	c.Handler.Close(budget.ErrExhausted)
}

// batchMemory reserves memory for a consumer's next batch. The reservation starts before the messages are leased, and
// ends when they are in the write buffer.
//
// Many slow consumers that each hold a different large message could exhaust memory. To prevent this, a consumer that
// cannot get a reservation waits until memory is freed.
type batchMemory struct {
	conn     *Conn
	inMemory bool // the messages come from a memory queue

	refused bool      // the batch's first message had to stay in its queue
	wanted  int       // its size, or 0 if its lease was refused
	since   time.Time // when the consumer began to wait, or zero
	retry   *Timer

	size     int // bytes in the batch so far
	reserved int // bytes charged to the account
}

// grant tries to reserve the memory that is needed to add a message of n bytes to the batch. It reports whether the
// message may be added.
func (m *batchMemory) grant(account *budget.Account, n int) bool {
	if m.refused {
		return false
	}
	if !m.reserve(account, n) {
		m.refuse(n)
		return false
	}
	m.size += n
	m.since = time.Time{}
	return true
}

// reserve makes room for n more bytes. A batch of at most budget.SmallBytes needs no reservation.
func (m *batchMemory) reserve(account *budget.Account, n int) bool {
	size := m.size + n
	switch {
	case size <= m.reserved:
		return true
	case !m.mayGrow(account, size):
		return false
	case size <= budget.SmallBytes:
		return true
	case !account.TryReserveOutput(size, account.Oversized(n)):
		return false
	}
	m.reserved += size
	return true
}

// mayGrow reports whether the batch may have the given size. Once memory is short, only a client that has been sent all
// earlier output gets another message. Slow clients would otherwise take all memory back as soon as they had freed it.
func (m *batchMemory) mayGrow(account *budget.Account, size int) bool {
	if account.MayPrefetch(budget.Output, size) {
		return true
	}
	if tcp, _ := tcpinfo.Read(frontends.Unwrap(m.conn.Socket)); tcp.Unsent > 0 || m.size > 0 {
		return false
	}
	if m.inMemory {
		return account.MaySendQueued(size)
	}
	return account.MaySend(size)
}

// refuse makes the consumer wait for memory, unless the batch already has a message to deliver.
func (m *batchMemory) refuse(wanted int) {
	if m.size > 0 {
		return
	}
	m.refused = true
	m.wanted = wanted
	if m.since.IsZero() {
		m.since = time.Now()
	}
}

// reserveWanted reserves memory for the message that was refused, so that it is not read again in vain.
func (m *batchMemory) reserveWanted(account *budget.Account) {
	switch {
	case m.reserve(account, m.wanted):
		m.wanted = 0
	case time.Since(m.since) >= recheckInterval: // another consumer may have taken the message by now
		m.wanted = 0
		m.since = time.Time{}
	default:
		m.refused = true
	}
}

func (m *batchMemory) release(account *budget.Account) {
	account.Charge(budget.Output, -m.reserved)
	m.size = 0
	m.reserved = 0
}

// admit reports whether there is room for a message that is about to be leased.
func (k *Consumer) admit(bytes int64) bool {
	return k.memory.grant(k.conn.Account, int(bytes)) && (!k.options.Reserve || k.reserveBuffer(bytes))
}

// releaseRefused requeues a batch that arrived although grant refused its first message, and returns any other batch.
// Another shard leases messages before this one knows their sizes.
func (k *Consumer) releaseRefused(batch []core.Delivery) []core.Delivery {
	if k.memory.wanted == 0 || len(batch) == 0 || batch[0].Deleted() {
		return batch
	}
	k.Release(batch)
	return nil
}

// blockForMemory blocks the consumer until it is woken, or until it is time to retry. The caller must then stop using the
// consumer. The result is false if the consumer has been signaled, and must keep running.
func (k *Consumer) blockForMemory() bool {
	c := k.conn
	m := &k.memory
	m.refused = false
	k.watch.Cancel()
	k.attachment.Pause()
	c.Lock()
	defer c.Unlock()
	if k.state == consumerSignaled {
		return false
	}
	if k.options.Shared {
		k.sink.IdleLocked() // a client that polls must not wait for the response
	}
	k.state = consumerBlocked
	k.needsMemory = m.wanted > 0
	c.out.wakeOnFlush = c.out.wakeOnFlush || k.needsMemory
	m.retry.Stop()
	m.retry = AfterFunc(budget.RetryPause(m.since), func() {
		c.Lock()
		defer c.Unlock()
		if k.state == consumerBlocked {
			k.scheduleLocked()
		}
	})
	return true
}

func (k *Consumer) memoryBytes() int {
	return consumerBytes + int(k.queueBytes) + k.options.Selector.MemoryBytes()
}

// CopyBytes estimates the memory for a copy of a stored message.
func CopyBytes(m *core.Stored) int {
	n := len(m.Body)
	m.Attributes(func(a core.Attribute) bool {
		n += int(unsafe.Sizeof(a)) + len(a.Name) + len(a.Value)
		return true
	})
	return n
}
