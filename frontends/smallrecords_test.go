package frontends

import (
	"encoding/binary"
	"slices"
	"testing"
)

// clientHello returns a ClientHello in records of the given size.
func clientHello(extensions string, recordBytes int) (records []byte) {
	body := append(make([]byte, 2+32), "\x01s\x00\x02\x13\x01\x01\x00"...)
	body = append(binary.BigEndian.AppendUint16(body, uint16(len(extensions))), extensions...)
	hello := append(binary.BigEndian.AppendUint16([]byte{1, 0}, uint16(len(body))), body...)
	for part := range slices.Chunk(hello, recordBytes) {
		records = binary.BigEndian.AppendUint16(append(records, 22, 3, 1), uint16(len(part)))
		records = append(records, part...)
	}
	return records
}

func TestRequestedRecordSize(t *testing.T) {
	const fragment, size, other = "\x00\x01\x00\x01", "\x00\x1c\x00\x02", "\x00\x15\x00\x02\x00\x00"
	for extensions, want := range map[string]int{
		other:                                 0,
		other + fragment + "\x01":             512,
		fragment + "\x04" + other:             4096,
		fragment + "\x00":                     0,
		fragment + "\x05":                     0,
		size + "\x02\x01":                     512,
		size + "\x00\x3f":                     0,
		size + "\x40\x00":                     0,
		size + "\x40\x01":                     0, // Firefox
		fragment + "\x01" + size + "\x04\x01": 1024,
		size + "\x04\x01" + fragment + "\x01": 1024,
	} {
		for _, recordBytes := range []int{7, maxRecordBytes} {
			hello := clientHello(extensions+other, recordBytes)
			for _, input := range [][]byte{hello, hello[:len(hello)-1]} {
				if got := requestedRecordBytes(helloExtensions(input)); got != want {
					t.Errorf("extensions %x in records of %d bytes: got %d, want %d", extensions, recordBytes, got, want)
				}
			}
		}
	}
}

func FuzzRequestedRecordSize(f *testing.F) {
	f.Add(clientHello("\x00\x01\x00\x01\x01\x00\x1c\x00\x02\x02\x01", 20))
	f.Fuzz(func(t *testing.T, hello []byte) {
		got := requestedRecordBytes(helloExtensions(hello))
		if valid := got >= minRecordBytes-1 && got < maxRecordBytes; got != 0 && !valid {
			t.Errorf("got the limit %d", got)
		}
	})
}
