package node

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
)

// parsed is a file and what it says, read again on demand.
type parsed[T any] struct {
	what, file string
	parse      func(io.Reader) (*T, error) // which bounds the file
	current    atomic.Pointer[T]
}

// openParsed reads a file for the first time; "" is none.
func openParsed[T any](what, file string, parse func(io.Reader) (*T, error)) (*parsed[T], error) {
	if file == "" {
		return nil, nil
	}
	p := &parsed[T]{what: what, file: file, parse: parse}
	return p, p.reload()
}

// reload reads the file again, if there is one. After an error nothing has changed.
func (p *parsed[T]) reload() error {
	if p == nil {
		return nil
	}
	f, err := os.Open(p.file)
	if err != nil {
		return fmt.Errorf("%s: %w", p.what, err)
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return fmt.Errorf("%s: %s is not a file", p.what, p.file)
	}
	now, err := p.parse(f)
	if err != nil {
		return fmt.Errorf("%s: %s: %w", p.what, p.file, err)
	}
	p.current.Store(now)
	return nil
}

// get returns what the file says, nil if there is none.
func (p *parsed[T]) get() *T {
	if p == nil {
		return nil
	}
	return p.current.Load()
}

// readUser reads the name and the password in a file, which are separated by a colon.
func readUser(path string) (name, password string, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return "", "", err
	}
	name, password, ok := strings.Cut(strings.TrimSpace(string(b)), ":")
	if !ok || name == "" {
		return "", "", fmt.Errorf("%s is not USER:PASSWORD", path)
	}
	return name, password, nil
}
