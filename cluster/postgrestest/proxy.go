package postgrestest

import (
	"net"
	"sync"
)

type fault int

const (
	healthy fault = iota
	cut
	frozen
	droppingResponses
)

// Proxy forwards connections to a Server and injects network faults. It is safe for concurrent use.
type Proxy struct {
	Addr string // host and port

	mu    sync.Mutex
	fault fault
	conns map[net.Conn]bool
}

// Proxy starts a proxy that runs until the test ends.
func (s *Server) Proxy() *Proxy {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	s.check(err)
	p := &Proxy{Addr: ln.Addr().String(), conns: map[net.Conn]bool{}}
	var running sync.WaitGroup
	running.Go(func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", s.Addr)
			if err != nil {
				_ = client.Close()
				continue
			}
			running.Go(func() { p.forward(client, server, false) })
			running.Go(func() { p.forward(server, client, true) })
		}
	})
	s.t.Cleanup(func() {
		_ = ln.Close()
		p.Cut()
		running.Wait()
	})
	return p
}

// URL returns the connection string for reaching the server through the proxy.
func (p *Proxy) URL() string { return urlOf(p.Addr) }

// Cut closes all connections. Until Heal is called, the proxy also closes each new connection.
func (p *Proxy) Cut() { p.set(cut) }

// Freeze silently discards all traffic until Heal is called.
func (p *Proxy) Freeze() { p.set(frozen) }

// DropResponses delivers requests, but discards the server's responses until Heal is called.
func (p *Proxy) DropResponses() { p.set(droppingResponses) }

// Heal ends the fault. It closes the existing connections, which may have lost data.
func (p *Proxy) Heal() { p.set(healthy) }

func (p *Proxy) set(f fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.fault = f; f == cut || f == healthy {
		for conn := range p.conns {
			_ = conn.Close()
		}
		clear(p.conns)
	}
}

func (p *Proxy) current() fault {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.fault
}

func (p *Proxy) forward(from, to net.Conn, responses bool) {
	defer to.Close()
	p.mu.Lock()
	p.conns[from] = true
	p.mu.Unlock()
	for buf := make([]byte, 32<<10); p.current() != cut; {
		n, err := from.Read(buf)
		if f := p.current(); err == nil && (f == healthy || f == droppingResponses && !responses) {
			_, err = to.Write(buf[:n])
		}
		if err != nil {
			return
		}
	}
}
