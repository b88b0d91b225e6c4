package storage

import (
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/leasemq/broker/core/change"
)

// benchBody returns n incompressible bytes.
func benchBody(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}

// BenchmarkEncode measures the work that Submit does on the caller's goroutine.
func BenchmarkEncode(b *testing.B) {
	d := openForTest(b, Options{Memory: true})
	c := tenMessages(1, benchBody(200))
	b.ReportAllocs()
	for b.Loop() {
		batch, _, err := d.encode(c)
		if err != nil {
			b.Fatal(err)
		}
		if err := batch.Close(); err != nil {
			b.Fatal(err)
		}
	}
}

// tenMessages returns a change that stores ten messages and the queue state.
func tenMessages(from change.Seq, body []byte) *change.Change {
	c := changeOf()
	for i := range change.Seq(10) {
		c.Edits = append(c.Edits, put(ref(1, from+i), body))
	}
	c.Edits = append(c.Edits, change.Edit{Kind: change.EditPutQueueState, Ref: change.Ref{QID: 1}, Value: body[:40]})
	return c
}

// BenchmarkSubmit measures commit throughput. It submits each change without waiting for the previous one to commit.
// Each change holds ten 200-byte messages.
func BenchmarkSubmit(b *testing.B) {
	for name, o := range map[string]Options{
		"commit": {Sync: SyncCommit},
		"never":  {Sync: SyncNever},
		"memory": {Memory: true},
	} {
		b.Run(name, func(b *testing.B) {
			if !o.Memory {
				o.Dir = b.TempDir()
			}
			d := openForTest(b, o)
			body := benchBody(200)
			c := tenMessages(1, body)
			var all sync.WaitGroup
			done := func(_ change.Pos, err error) {
				if err != nil {
					b.Error(err)
				}
				all.Done()
			}
			next := change.Seq(1)
			b.ReportAllocs()
			for b.Loop() {
				for i := range change.Seq(10) {
					c.Edits[i].Seq = next + i
				}
				next += 10
				all.Add(1)
				d.Submit(c, done)
			}
			all.Wait()
			m := d.Metrics()
			b.ReportMetric(float64(m.Syncs)/float64(b.N), "syncs/op")
		})
	}
}

// BenchmarkSubmitSerial commits one message at a time and waits for each commit.
func BenchmarkSubmitSerial(b *testing.B) {
	for name, o := range map[string]Options{
		"commit": {Sync: SyncCommit},
		"never":  {Sync: SyncNever},
		"memory": {Memory: true},
	} {
		b.Run(name, func(b *testing.B) {
			if !o.Memory {
				o.Dir = b.TempDir()
			}
			d := openForTest(b, o)
			c := changeOf(put(ref(1, 0), benchBody(200)))
			completed := make(chan error)
			b.ReportAllocs()
			for b.Loop() {
				c.Edits[0].Seq++
				d.Submit(c, func(_ change.Pos, err error) { completed <- err })
				if err := <-completed; err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// filled returns a database with n messages flushed to tables.
func filled(b *testing.B, n change.Seq) *DB {
	b.Helper()
	d := openForTest(b, Options{Dir: b.TempDir(), Sync: SyncNever})
	body := benchBody(200)
	for i := change.Seq(0); i < n; i += 10 {
		if _, err := commit(d, tenMessages(i, body)); err != nil {
			b.Fatal(err)
		}
	}
	flush(b, d)
	compactAll(b, d)
	return d
}

func BenchmarkReads(b *testing.B) {
	const n = 200_000
	d := filled(b, n)
	rng := rand.New(rand.NewPCG(1, 1))
	b.Run("message", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			v, err := d.Message(ref(1, change.Seq(rng.IntN(n))))
			if len(v) != 200 || err != nil {
				b.Fatal(len(v), err)
			}
		}
	})
	b.Run("absent state", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			if _, ok, err := d.State(ref(1, change.Seq(rng.IntN(n)))); ok || err != nil {
				b.Fatal(ok, err)
			}
		}
	})
	b.Run("absent dedup", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			if v, err := d.Dedup(rng.Uint32(), 1, [16]byte{}); v != nil || err != nil {
				b.Fatal(v, err)
			}
		}
	})
	b.Run("page of 512", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			from := change.Seq(rng.IntN(n - 512))
			count := 0
			err := d.Messages(1, change.Place{}, from, n, func(change.Seq, []byte) bool {
				count++
				return count < 512
			})
			if count != 512 || err != nil {
				b.Fatal(count, err)
			}
		}
	})
}
