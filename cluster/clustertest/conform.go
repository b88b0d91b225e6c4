package clustertest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster"
)

// Conform tests that an empty log meets the cluster.Log contract. Each call to connect must return a new
// connection to the same log.
func Conform(t *testing.T, connect func() cluster.Log) {
	c := &conformance{T: t, log: connect(), other: connect()}
	for _, step := range []struct {
		name string
		run  func()
	}{
		{"chain", c.chain},
		{"competition", c.competition},
		{"atomic", c.atomic},
		{"stale pipeline", c.stalePipeline},
		{"tail", c.tail},
		{"trim", c.trim},
	} {
		if !t.Run(step.name, func(t *testing.T) { c.T = t; step.run() }) {
			return
		}
	}
}

// conformance is the state of one run. Each step depends on the previous ones.
type conformance struct {
	*testing.T
	log, other cluster.Log
	last       uint64
	all        []string // the records so far
}

const testTimeout = time.Minute

// appendResult is the outcome of an append.
type appendResult struct {
	seq uint64
	err error
}

func (c *conformance) context() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), testTimeout)
}

// send starts an append and does not wait for its result.
func send(l cluster.Log, prev uint64, data string) <-chan appendResult {
	got := make(chan appendResult, 1)
	var once sync.Once
	l.Append(prev, []byte(data), func(seq uint64, err error) { once.Do(func() { got <- appendResult{seq, err} }) })
	return got
}

func (c *conformance) stored(got <-chan appendResult, data string) {
	c.Helper()
	s := <-got
	if s.err != nil || s.seq != c.last+1 {
		c.Fatalf("append %s: got sequence %d, error %v, want sequence %d", data, s.seq, s.err, c.last+1)
	}
	c.last = s.seq
	c.all = append(c.all, data)
}

func (c *conformance) refused(err error) {
	c.Helper()
	var wrong *cluster.WrongLastError
	if !errors.As(err, &wrong) || wrong.Last != c.last {
		c.Fatalf("got %v, want a WrongLastError with sequence %d", err, c.last)
	}
}

// chain sends several appends without waiting for their results, and checks that the log stores them in order. Each
// append names the sequence number at which it expects the log to end. chain also checks that the log rejects an append
// if that number is wrong.
func (c *conformance) chain() {
	var inFlight []<-chan appendResult
	for i := range 8 {
		inFlight = append(inFlight, send(c.log, c.last+uint64(i), fmt.Sprint("chain ", i)))
	}
	for i, got := range inFlight {
		c.stored(got, fmt.Sprint("chain ", i))
	}
	c.refused((<-send(c.log, c.last-1, "behind")).err)
	c.refused((<-send(c.log, c.last+1, "ahead")).err)
}

// competition has two writers append at the same sequence number, and checks that exactly one succeeds.
func (c *conformance) competition() {
	for i := range 20 {
		data := [2]string{fmt.Sprint("one ", i), fmt.Sprint("two ", i)}
		got := [2]<-chan appendResult{send(c.log, c.last, data[0]), send(c.other, c.last, data[1])}
		results := [2]appendResult{<-got[0], <-got[1]}
		winner := 0
		if results[0].err != nil {
			winner = 1
		}
		if results[winner].err != nil || results[winner].seq != c.last+1 {
			c.Fatalf("round %d: append results are %+v, want one writer to win the next sequence number", i, results)
		}
		c.last = c.last + 1
		c.all = append(c.all, data[winner])
		c.refused(results[1-winner].err)
	}
}

// atomic checks that a batch is appended entirely or not at all.
func (c *conformance) atomic() {
	ctx, cancel := c.context()
	defer cancel()
	records := [][]byte{[]byte("first"), []byte("second"), []byte("third")}
	_, err := c.log.AppendAtomic(ctx, c.last-1, records)
	c.refused(err)
	first, err := c.log.AppendAtomic(ctx, c.last, records)
	if err != nil || first != c.last+1 {
		c.Fatalf("AppendAtomic returned sequence %d, error %v, want sequence %d", first, err, c.last+1)
	}
	c.last += 3
	c.all = append(c.all, "first", "second", "third")
	c.stored(send(c.log, c.last, "behind a batch"), "behind a batch")
}

// stalePipeline shows why a promotion needs pad records.
//
// Suppose a former primary has records 10 and 11 in flight when the new primary's epoch record takes number 10. The log
// rejects the old record 10, but stores the old record 11 because that number is next. To prevent this, the new primary
// appends empty pad records together with its epoch record. The pads take number 11 and the following numbers, so the
// log rejects all of the old records.
func (c *conformance) stalePipeline() {
	inFlight := func() (errs []error) {
		var got []<-chan appendResult
		for i := range 4 {
			got = append(got, send(c.other, c.last+uint64(i), fmt.Sprint("stale ", i)))
		}
		for _, g := range got {
			errs = append(errs, (<-g).err)
		}
		return errs
	}
	took := <-send(c.log, c.last, "epoch")
	if took.err != nil {
		c.Fatal(took.err)
	}
	if errs := inFlight(); errs[0] == nil || errs[1] != nil {
		c.Fatalf("without pad records, the old primary's appends returned %v; "+
			"want the first rejected and the second stored", errs)
	}
	c.last += 4
	c.all = append(c.all, "epoch", "stale 1", "stale 2", "stale 3")

	ctx, cancel := c.context()
	defer cancel()
	pads := [][]byte{[]byte("epoch"), []byte("pad"), []byte("pad"), []byte("pad"), []byte("pad")}
	if _, err := c.log.AppendAtomic(ctx, c.last, pads); err != nil {
		c.Fatal(err)
	}
	for i, err := range inFlight() {
		if err == nil {
			c.Fatalf("the old primary's append number %d was stored, although pad records should have blocked it", i)
		}
	}
	c.last += 5
	c.all = append(c.all, "epoch", "pad", "pad", "pad", "pad")
	c.stored(send(c.log, c.last, "go on"), "go on")
}

// checkEntry returns an error if e differs from the record that was appended.
func (c *conformance) checkEntry(e cluster.Entry) error {
	if want := c.all[e.Seq-1]; string(e.Data) != want {
		return fmt.Errorf("record %d is %q, want %q", e.Seq, e.Data, want)
	}
	return nil
}

// tail checks that Tail returns both existing and concurrently appended records.
func (c *conformance) tail() {
	ctx, cancel := c.context()
	defer cancel()
	next := uint64(1)
	err := c.log.Read(ctx, 1, c.last, func(e cluster.Entry) error {
		if e.Seq != next {
			return fmt.Errorf("record %d follows %d", e.Seq, next-1)
		}
		next++
		return c.checkEntry(e)
	})
	if err != nil || next != c.last+1 {
		c.Fatalf("Read stopped after record %d with error %v, want all records", next-1, err)
	}
	from := c.last / 2
	more := 50
	c.all = append(c.all, make([]string, more)...)
	for i := range more {
		c.all[int(c.last)+i] = fmt.Sprint("tail ", i)
	}
	done := errors.New("done")
	end := c.last + uint64(more)
	tailing := make(chan error, 1)
	go func() {
		next := from
		tailing <- c.other.Tail(ctx, from, func(e cluster.Entry) error {
			if e.Seq != next {
				return fmt.Errorf("record %d follows %d", e.Seq, next-1)
			}
			if err := c.checkEntry(e); err != nil {
				return err
			}
			next++
			if e.Seq == end {
				return done
			}
			return nil
		})
	}()
	for i := range more {
		s := <-send(c.log, c.last, fmt.Sprint("tail ", i))
		if s.err != nil {
			c.Fatal(s.err)
		}
		c.last = s.seq
	}
	if err := <-tailing; !errors.Is(err, done) {
		c.Fatalf("Tail returned %v, want the error from its callback", err)
	}
}

// trim checks reads and appends after the oldest records are removed.
func (c *conformance) trim() {
	ctx, cancel := c.context()
	defer cancel()
	if err := c.log.Trim(ctx, 10); err != nil {
		c.Fatal(err)
	}
	// A lagging replica may briefly still serve trimmed records.
	behind := errors.New("a replica still has the trimmed record")
	visit := func(e cluster.Entry) error {
		if err := c.checkEntry(e); err != nil {
			return err
		}
		return behind
	}
	for name, read := range map[string]func() error{
		"read": func() error { return c.log.Read(ctx, 10, 12, visit) },
		"tail": func() error { return c.log.Tail(ctx, 10, visit) },
	} {
		err := read()
		for ctx.Err() == nil && errors.Is(err, behind) {
			time.Sleep(time.Millisecond)
			err = read()
		}
		if !errors.Is(err, cluster.ErrTrimmed) {
			c.Errorf("%s of trimmed records: got %v, want ErrTrimmed", name, err)
		}
	}
	if err := c.log.Read(ctx, 11, c.last, c.checkEntry); err != nil {
		c.Error(err)
	}
	info, err := c.log.Info(ctx)
	if err != nil || info.First != 11 || info.Last != c.last {
		c.Errorf("Info after Trim = %+v, %v, want records 11 to %d", info, err, c.last)
	}
	c.stored(send(c.log, c.last, "behind a trim"), "behind a trim")
}
