package clustertest

import (
	"net"
	"strings"
	"sync"
	"testing"
)

type fault int

const (
	healthy fault = iota
	cut
	frozen
	droppingResponses
)

// Proxy forwards connections to a database server and injects network faults. It is safe for concurrent use.
type Proxy struct {
	Addr string // host and port
	url  string

	mu    sync.Mutex
	fault fault
	conns map[net.Conn]bool
}

// StartProxy starts a proxy that runs until the test ends. It forwards to the server that has the given address and URL.
func StartProxy(t testing.TB, addr, url string) *Proxy {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{Addr: ln.Addr().String(), conns: map[net.Conn]bool{}}
	p.url = strings.Replace(url, addr, p.Addr, 1)
	var running sync.WaitGroup
	running.Go(func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", addr)
			if err != nil {
				_ = client.Close()
				continue
			}
			running.Go(func() { p.forward(client, server, false) })
			running.Go(func() { p.forward(server, client, true) })
		}
	})
	t.Cleanup(func() {
		_ = ln.Close()
		p.Cut()
		running.Wait()
	})
	return p
}

// URL returns the connection string for reaching the server through the proxy.
func (p *Proxy) URL() string { return p.url }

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
	p.fault = f
	if f == cut || f == healthy {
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
		f := p.current()
		requestPasses := f == droppingResponses && !responses
		passes := f == healthy || requestPasses
		if err == nil && passes {
			_, err = to.Write(buf[:n])
		}
		if err != nil {
			return
		}
	}
}
