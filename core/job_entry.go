package core

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

const (
	// jobRecordPrefix starts the name of a job's record. The layout is in storage/FORMAT.md.
	jobRecordPrefix = clientRecordPrefix + "$jobs/"
	// Schedules have a range of their own, so that listing them does not read the records of delayed messages. It includes
	// those of operators, although these are not jobs.
	delayedRecordPrefix  = jobRecordPrefix + "d"
	scheduleRecordPrefix = jobRecordPrefix + "s"
)

// jobEntry is the record that leads from a job's ID to its stored message.
type jobEntry struct {
	id     string
	holder string // the queue that stores the message
	ref    Ref
	// queue or topic is the destination if holder is one of the scheduler's queues.
	queue, topic string
	user         string // the sender
	unattributed bool   // the sender is unknown
}

// delayedPrefix and schedulePrefix return the start of the names of the records with the given job ID.
func delayedPrefix(id string) string  { return delayedRecordPrefix + id + "\x00" }
func schedulePrefix(id string) string { return scheduleRecordPrefix + id + "\x00" }

func (j *jobEntry) due() int64 { return int64(j.ref.Place.N) }

func (j *jobEntry) target() Target {
	if isSchedulerQueue(j.holder) {
		return Target{Queue: j.queue, Topic: j.topic}
	}
	return Target{Queue: j.holder}
}

func (j *jobEntry) appendName(b []byte) []byte {
	if holdsSchedules(j.holder) {
		b = append(b, scheduleRecordPrefix...)
	} else {
		b = append(b, delayedRecordPrefix...)
	}
	b = append(b, j.id...)
	var seq [8]byte
	binary.BigEndian.PutUint64(seq[:], uint64(j.ref.Seq))
	return hex.AppendEncode(append(b, 0), seq[:])
}

func (j *jobEntry) put() change.Edit {
	const fixedBytes = 56
	texts := len(j.id) + len(j.holder) + len(j.queue) + len(j.topic) + len(j.user)
	b := j.appendName(make([]byte, 0, fixedBytes+texts))
	n := len(b)
	b = append(b, clientRecordVersion)
	b = binary.BigEndian.AppendUint64(b, uint64(j.ref.QID))
	b = binary.AppendUvarint(b, j.ref.Place.N)
	b = change.AppendBool(b, j.unattributed)
	for _, text := range [...]string{j.holder, j.queue, j.topic, j.user} {
		b = change.AppendString(b, text)
	}
	return change.Edit{Kind: change.EditPutRecord, Key: b[:n:n], Value: b[n:]}
}

// dropIn makes a transaction delete the record.
func (j *jobEntry) dropIn(tx *Tx) error {
	return tx.DropRecord(string(j.appendName(nil)[len(clientRecordPrefix):]))
}

func decodeJobEntry(name string, value []byte) (j jobEntry, _ error) {
	id, digits, _ := strings.Cut(name[min(len(name), len(delayedRecordPrefix)):], "\x00")
	seq, err := strconv.ParseUint(digits, 16, 64)
	r := change.Reader{Rest: value}
	version := r.Byte()
	j.id = id
	j.ref = Ref{QID: QID(r.Uint64()), Place: Place{Kind: PlaceDelayed, N: r.Uvarint()}, Seq: Seq(seq)}
	j.unattributed = r.Byte() == 1
	for _, text := range [...]*string{&j.holder, &j.queue, &j.topic, &j.user} {
		*text = string(r.Bytes())
	}
	if err != nil || r.Failed || version != clientRecordVersion {
		return j, fmt.Errorf("decode the record of a job: %w", ErrCorrupt)
	}
	return j, nil
}

// readJobEntry returns the record of a message in the named queue whose job has the given ID, or nil.
func readJobEntry(store change.RecordReader, holder, id string, seq Seq) (*jobEntry, error) {
	name := string((&jobEntry{id: id, holder: holder, ref: Ref{Seq: seq}}).appendName(nil))
	value, err := store.Record(name)
	if err != nil || value == nil {
		return nil, err
	}
	j, err := decodeJobEntry(name, value)
	return &j, err
}

// jobIDOf returns the job ID that a message in the named queue has if it is a job.
func jobIDOf(holder string, s *Stored) string {
	if holdsSchedules(holder) {
		schedule, _, _ := decodeSchedule(s)
		return schedule.JobID()
	}
	return message.JobID(s.ID, slices.Collect(s.AttributeViews))
}

// rescheduleJob returns the edit, if any, that keeps a message's record valid when the message moves to another due time.
func rescheduleJob(store change.RecordReader, holder string, rec []byte, to Ref) ([]change.Edit, error) {
	var s Stored
	if err := message.Decode(rec, &s); err != nil {
		return nil, err
	}
	j, err := readJobEntry(store, holder, jobIDOf(holder, &s), to.Seq)
	if err != nil || j == nil {
		return nil, err
	}
	j.ref = to
	return []change.Edit{j.put()}, nil
}
