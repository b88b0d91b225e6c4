package raftlog

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/leasemq/broker/cluster/internal/raftlog/consensus"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
	"github.com/leasemq/broker/internal/crash"
)

const (
	readWait     = time.Second // how long a read waits for new records
	minReadBytes = 64 << 10    // delays other responses only briefly, even on a slow link
	maxReadBytes = 2 << 20     // a response may exceed it by one entry, and must fit in a frame
	// maxReads limits the concurrent reads of one client, which include those that it has abandoned.
	maxReads = 8
)

// ServeClient responds to a client's requests until the connection fails.
func (r *Replica) ServeClient(conn net.Conn) {
	s := newStream(conn)
	r.mu.Lock()
	r.clients[s] = struct{}{}
	s.send(frame{body: &leadership{r.leaderTerm}})
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.clients, s)
	}()

	ctx, cancel := context.WithCancel(context.Background())
	var reading sync.WaitGroup
	defer crash.Wait(&reading)
	defer cancel()
	reads := make(chan struct{}, maxReads)
	beginRead := func(req *request) {
		select {
		case reads <- struct{}{}:
			reading.Go(func() {
				f := r.serveRead(ctx, req)
				<-reads
				s.send(f)
			})
		default:
			s.send(frame{body: &response{ID: req.ID, Outcome: consensus.Refused}})
		}
	}
	err := s.run(func(frames []frame) {
		r.update(func(n *consensus.Node) {
			for _, f := range frames {
				switch req, ok := f.body.(*request); {
				case !ok, req.Term == 0, req.Term != n.LeaderTerm(): // the client sends it to the next leader
				case req.Op == opRead:
					beginRead(req)
				default:
					r.serveLocked(s, req, f.records)
				}
			}
		})
	})
	logUndecodable(r.limited, conn.RemoteAddr().String(), err)
}

// serveLocked handles a request other than a read. The node must lead.
func (r *Replica) serveLocked(s *stream, req *request, records [][]byte) {
	switch req.Op {
	case opInfo:
		bounds := r.log.Applied().Bounds
		s.send(frame{body: &response{ID: req.ID, Bounds: bounds, Bytes: r.log.Bytes(), Replicas: r.node.Replicas()}})
	case opTransfer:
		if !req.Resent {
			r.node.Transfer(uint64(req.To))
		}
		s.send(frame{body: &response{ID: req.ID}})
	default:
		change := consensus.Request{
			Term: req.Term, Op: req.Op, Generation: req.Generation, Seq: req.Seq, Resent: req.Resent, Records: records,
		}
		respond := func(result consensus.Result) {
			s.send(frame{body: &response{ID: req.ID, Outcome: result.Outcome, Bounds: result.Bounds}})
		}
		if !r.node.Submit(change, respond) {
			s.close() // the client sends its requests again, so they stay in order
		}
	}
}

// serveRead waits for records and returns the response. Without records, its bounds tell the client whether to ask again.
func (r *Replica) serveRead(ctx context.Context, req *request) frame {
	ctx, cancel := context.WithTimeout(ctx, readWait)
	defer cancel()
	for {
		v := r.view.Load()
		var records [][]byte
		size := 0
		for size < int(min(req.MaxBytes, maxReadBytes)) {
			more := r.read(v, req.Generation, req.Seq+uint64(len(records)), minReadBytes)
			if more == nil {
				break
			}
			records = append(records, more...)
			size += wal.RecordsBytes(more)
		}
		if records != nil || readable(v.applied, req.Generation, req.Seq) != nil || ctx.Err() != nil {
			return frame{&response{ID: req.ID, Outcome: consensus.Accepted, Bounds: v.applied}, records}
		}
		select {
		case <-v.changed:
		case <-ctx.Done():
		}
	}
}

// read returns about maxBytes of applied records, starting at the given one. It returns nil if the replica cannot supply
// that record, and stops the replica if the disk is the cause.
func (r *Replica) read(v *replicaView, generation uint32, from, maxBytes uint64) [][]byte {
	if v.log == nil || !holds(v.applied, generation, from) {
		return nil
	}
	records, err := v.log.Records(generation, from, v.applied.Last, maxBytes)
	if err != nil && !errors.Is(err, raft.ErrCompacted) {
		r.update(func(n *consensus.Node) {
			if r.log == v.log {
				n.Stop(err)
			}
		})
	}
	return records
}

func holds(b wal.Bounds, generation uint32, seq uint64) bool {
	return b.Generation == generation && b.Trimmed < seq && seq <= b.Last
}
