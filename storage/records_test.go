package storage

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/record"
)

// writeRecords encodes records with Pebble's writers. The format is one of:
//   - 0: a manifest
//   - 1: a WAL in Pebble's recyclable format
//   - 2: a WAL whose records also say how much of the file has been fsynced
func writeRecords(t *testing.T, format uint8, records [][]byte) (file []byte, walNum uint64) {
	var buf bytes.Buffer
	var w interface {
		io.Closer
		WriteRecord([]byte) (int64, error)
	} = record.NewWriter(&buf)
	if format > 0 {
		walNum = 6
		w = record.NewLogWriter(&buf, 6, record.LogWriterConfig{WriteWALSyncOffsets: func() bool { return format == 2 }})
	}
	var err error
	for _, r := range records {
		_, writeErr := w.WriteRecord(r)
		err = errors.Join(err, writeErr)
	}
	noError(t, errors.Join(err, w.Close()))
	return buf.Bytes(), walNum
}

// scanRecords must read back every record that Pebble writes. If one byte of the file is changed, scanRecords must
// report the damage and skip at most one record.
func FuzzScanRecords(f *testing.F) {
	for format := range uint8(3) {
		for left := range uint16(40) { // covers every amount of padding at the end of a block
			f.Add(format, recordBlockBytes-left, uint32(recordBlockBytes-10+left), uint8(1))
		}
	}
	f.Fuzz(func(t *testing.T, format uint8, size uint16, offset uint32, mask uint8) {
		records := [][]byte{bytes.Repeat([]byte("a"), int(size)), []byte("b"), make([]byte, 70_000), []byte("d")}
		file, walNum := writeRecords(t, format%3, records)
		scan := func() (got [][]byte, intact bool) {
			s, err := scanRecords(storeImage{"f": file}.options(t).FS, "data/f", walNum, func(r logRecord) {
				got = append(got, slices.Clone(r.data))
			})
			noError(t, err)
			return got, s.replayEnd == int64(len(file))
		}
		if got, intact := scan(); !intact || !slices.EqualFunc(got, records, bytes.Equal) {
			t.Fatalf("undamaged file: read %d records, intact=%v; want the 4 that were written", len(got), intact)
		}
		file[offset%uint32(len(file))] ^= max(mask, 1)
		if got, intact := scan(); intact || len(got) < 3 {
			t.Errorf("damaged file: read %d records, intact=%v; want at least 3 and detected damage", len(got), intact)
		}
	})
}

func FuzzReadVersionEdit(f *testing.F) {
	f.Add([]byte{1, 1, 'x', 2, 5, 3, 6, 105, 1, 1, 4, 20})
	f.Fuzz(func(t *testing.T, b []byte) {
		in := inspection{nextSeq: firstPebbleSeq}
		in.readVersionEdit(b)
		if in.nextSeq < firstPebbleSeq {
			t.Errorf("the sequence number decreased to %d", in.nextSeq)
		}
	})
}

// In a reused WAL file, the end of the log is followed by old data, which can be the middle of a message body.
func TestOldBodyInAReusedWALIsNoRecord(t *testing.T) {
	closed, walNum := writeRecords(t, 2, [][]byte{[]byte("real")})
	forged, _ := writeRecords(t, 2, [][]byte{[]byte("forged")})
	for name, file := range map[string][]byte{
		"closed":  slices.Concat(closed, forged),
		"crashed": slices.Concat(closed[:len(closed)-recyclableHeaderBytes], []byte("some old text"), forged),
	} {
		var got []string
		_, err := scanRecords(storeImage{"f": file}.options(t).FS, "data/f", walNum, func(r logRecord) {
			got = append(got, string(r.data))
		})
		if err != nil || !slices.Equal(got, []string{"real"}) {
			t.Errorf("%s: read %q with error %v, want only the real record", name, got, err)
		}
	}
}
