package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/leasemq/broker/cluster/internal/raftlog/consensus"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
)

// ALPN identifiers of the streams between replicas, and of those from clients.
const (
	ReplicaProtocol = "leasemq-raft/1"
	ClientProtocol  = "leasemq-log/1"
)

// A frame is its length (4 bytes), a kind (1) and a body. Except for Raft's messages, which are protocol buffers, a body is
// a struct in little-endian order, followed by any records. A frame of an unknown kind is ignored.
const (
	lengthBytes   = 4
	maxFrameBytes = 8 << 20 // well above the largest message or response

	kindPing       = 0
	kindRaft       = 1
	kindSurvey     = 2
	kindLeadership = 3
	kindRequest    = 4
	kindResponse   = 5
)

// Requests that do not change the log. They continue the values of consensus.Op.
const (
	opInfo     consensus.Op = 0x80 + iota
	opRead                  // waits briefly for the records from Seq on, and returns about MaxBytes of them
	opTransfer              // asks the leader to hand over to the replica whose ID is To. It is not repeated after an election
)

// leadership announces the term in which the sender leads, or 0.
type leadership struct{ Term uint64 }

// request holds the fields of a consensus.Request, or of another request.
type request struct {
	ID         uint64
	Term       uint64
	Op         consensus.Op
	Resent     bool
	Generation uint32
	Seq        uint64
	MaxBytes   uint32
	To         uint8
}

// changesLog reports whether r is a consensus.Request.
func (r *request) changesLog() bool { return r.Op < opInfo }

// response belongs to the request with the same ID.
type response struct {
	ID uint64
	// For opRead, Refused means that the client has too many reads in progress.
	Outcome consensus.Outcome
	Bounds  wal.Bounds
	// Only opInfo sets the remaining fields.
	Bytes    int64
	Replicas [consensus.Voters]consensus.ReplicaState
}

// frame is a message on a stream. Its body is nil, or a pointer to a pb.Message, consensus.Survey, leadership, request or
// response.
type frame struct {
	body    any
	records [][]byte
}

// append appends the encoded frame to b.
func (f frame) append(b []byte) []byte {
	start := len(b)
	b = append(b, 0, 0, 0, 0, kindPing)
	kind := &b[len(b)-1]
	switch f.body.(type) {
	case *pb.Message:
		*kind = kindRaft
	case *consensus.Survey:
		*kind = kindSurvey
	case *leadership:
		*kind = kindLeadership
	case *request:
		*kind = kindRequest
	case *response:
		*kind = kindResponse
	}
	// Encoding cannot fail for these types.
	if m, ok := f.body.(*pb.Message); ok {
		b, _ = proto.MarshalOptions{}.MarshalAppend(b, m)
	} else if f.body != nil {
		b, _ = binary.Append(b, binary.LittleEndian, f.body)
	}
	b = wal.AppendRecords(b, f.records)
	binary.LittleEndian.PutUint32(b[start:], uint32(len(b)-start-lengthBytes))
	return b
}

// decodeFrame decodes a frame without its length. Only the frame's records share the memory of b.
func decodeFrame(b []byte) (f frame, err error) {
	if len(b) == 0 {
		return f, errors.New("empty frame")
	}
	switch b[0] {
	case kindRaft:
		m := new(pb.Message)
		return frame{body: m}, proto.Unmarshal(b[1:], m)
	case kindSurvey:
		f.body = new(consensus.Survey)
	case kindLeadership:
		f.body = new(leadership)
	case kindRequest:
		f.body = new(request)
	case kindResponse:
		f.body = new(response)
	default:
		return f, nil
	}
	n, err := binary.Decode(b[1:], binary.LittleEndian, f.body)
	if err != nil {
		return frame{}, fmt.Errorf("decode frame of kind %d: %w", b[0], err)
	}
	f.records, err = wal.DecodeRecords(b[1+n:])
	return f, err
}
