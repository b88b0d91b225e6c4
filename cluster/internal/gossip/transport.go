package gossip

import (
	"errors"
	"log/slog"
	"net"
	"sync"

	"github.com/hashicorp/memberlist"

	"github.com/leasemq/broker/core/budget"
)

const (
	// maxStreamBytes limits what one TCP stream may send. That is enough for the state of 1,500 nodes.
	maxStreamBytes = 1 << 20
	// streamMemory limits the memory of all incoming streams. It is separate from the client budget, so that clients
	// cannot disturb the cluster.
	streamMemory = 16 << 20
	streamBytes  = 16 << 10 // estimated memory of a stream that has sent nothing
	streamCopies = 3        // copies of a stream's input while memberlist's buffer grows
)

var errStreamTooLarge = errors.New("gossip stream exceeds 1 MiB")

// transport limits the TCP streams that memberlist accepts, because memberlist buffers a whole message before it checks
// the key. When the memory for streams is full, the address that holds the most loses a stream. Peers therefore get
// through while another address floods the port.
type transport struct {
	*memberlist.NetTransport
	memory  *budget.Pool
	streams chan net.Conn
	closed  chan struct{}
	running sync.WaitGroup
}

// newTransport binds the address in c. If the port is 0, it stores the chosen port in c.
func newTransport(c *memberlist.Config) (*transport, error) {
	config := &memberlist.NetTransportConfig{BindAddrs: []string{c.BindAddr}, BindPort: c.BindPort, Logger: c.Logger}
	inner, err := memberlist.NewNetTransport(config)
	for retry := 0; err != nil && c.BindPort == 0 && retry < 10; retry++ { // the free TCP port may be taken for UDP
		inner, err = memberlist.NewNetTransport(config)
	}
	if err != nil {
		return nil, err
	}
	if c.BindPort == 0 {
		c.BindPort = inner.GetAutoBindPort()
		c.AdvertisePort = inner.GetAutoBindPort()
	}
	t := &transport{
		NetTransport: inner, memory: budget.NewPool(streamMemory, slog.New(slog.DiscardHandler)),
		streams: make(chan net.Conn), closed: make(chan struct{}),
	}
	t.running.Go(t.admit)
	return t, nil
}

func (t *transport) admit() {
	for {
		select {
		case <-t.closed:
			return
		case c := <-t.NetTransport.StreamCh():
			s := &stream{Conn: c, account: t.memory.Admit(streamBytes, c.RemoteAddr(), func() { _ = c.Close() })}
			select {
			case t.streams <- s:
			case <-t.closed:
				_ = s.Close()
			}
		}
	}
}

// StreamCh implements memberlist.Transport.
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown implements memberlist.Transport.
func (t *transport) Shutdown() error {
	err := t.NetTransport.Shutdown()
	close(t.closed)
	t.running.Wait()
	return err
}

// stream is an incoming connection whose input is charged to the transport's memory.
type stream struct {
	net.Conn
	account *budget.Account
	read    int
}

func (s *stream) Read(p []byte) (int, error) {
	if s.read >= maxStreamBytes {
		return 0, errStreamTooLarge
	}
	n, err := s.Conn.Read(p[:min(len(p), maxStreamBytes-s.read)])
	s.read += n
	s.account.Add(streamCopies * n)
	return n, err
}

func (s *stream) Close() error {
	s.account.Close()
	return s.Conn.Close()
}
