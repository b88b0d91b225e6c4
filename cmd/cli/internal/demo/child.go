package demo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
)

// Limits on the log excerpt shown when a child process exits.
const (
	maxLastLines = 10
	maxLastBytes = 8 << 10
)

// demoChild is a child process. A nil *demoChild counts as not running.
type demoChild struct {
	cmd    *exec.Cmd
	log    string
	exited chan struct{}
}

// startDemoChild starts a program and appends its output to the named log file. On Linux, the process is killed when
// the calling thread exits.
func startDemoChild(program string, args, env []string, log string) (*demoChild, error) {
	f, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer f.Close() // safe to close, because the child process gets its own copy of the file descriptor
	c := &demoChild{cmd: exec.Command(program, args...), log: log, exited: make(chan struct{})}
	c.cmd.Env = env
	c.cmd.Stdout = f
	c.cmd.Stderr = f
	c.cmd.SysProcAttr = childAttributes()
	if err := c.cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		defer close(c.exited)
		_ = c.cmd.Wait() // the result is read from ProcessState
	}()
	return c, nil
}

func (c *demoChild) pid() int { return c.cmd.Process.Pid }

func (c *demoChild) running() bool {
	if c == nil {
		return false
	}
	select {
	case <-c.exited:
		return false
	default:
		return true
	}
}

// outcome describes the exit status. The process must have exited.
func (c *demoChild) outcome() string { return c.cmd.ProcessState.String() }

// terminate requests a graceful shutdown.
func (c *demoChild) terminate() {
	if err := c.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		_ = c.cmd.Process.Kill() // the platform has no SIGTERM, or the process has already exited
	}
}

// await waits for the process to exit, and kills it if ctx is canceled first.
func (c *demoChild) await(ctx context.Context) error {
	select {
	case <-c.exited:
	case <-ctx.Done():
		err := c.cmd.Process.Kill()
		<-c.exited
		return errors.Join(errors.New("did not shut down in time and was killed"), err)
	}
	if !c.cmd.ProcessState.Success() {
		return fmt.Errorf("exited with %s", c.outcome())
	}
	return nil
}

// lastLines returns the last few lines of a child process's log file.
func lastLines(path string) []string {
	f, err := os.Open(path)
	if err != nil {
		return []string{err.Error()}
	}
	defer f.Close()
	size, err := f.Seek(0, 2)
	if err != nil {
		return []string{err.Error()}
	}
	from := max(0, size-maxLastBytes)
	b := make([]byte, size-from)
	n, _ := f.ReadAt(b, from)
	text := strings.Split(string(bytes.TrimSpace(b[:n])), "\n")
	return text[max(0, len(text)-maxLastLines):]
}
