package format5

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/storage"
)

const (
	dir = "data"

	oldID = "\x02\x81\x2c" // term 2, counter 300
	newID = "\x00\x00\x02\x00\x00\x00\x01\x2c"

	header = "\x04" + "time.." + "the message's ID"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// oldStore returns a file system with a store of format 5. The records are in a table, and one more is only in the WAL.
func oldStore(t *testing.T, records map[string]string) *vfs.MemFS {
	fs := vfs.NewCrashableMem()
	db, err := pebble.Open(dir, &pebble.Options{FS: fs, FormatMajorVersion: pebble.FormatValueSeparation})
	check(t, err)
	check(t, db.Set([]byte("!v"), []byte{1, 0, 0, 0, 5}, nil))
	for key, value := range records {
		check(t, db.Set([]byte(key), []byte(value), nil))
	}
	check(t, db.Flush())
	check(t, db.Set([]byte("m"+oldID+"\x00"+oldID), []byte("\x05\x00"+header+"body"), pebble.Sync))
	check(t, errors.Join(db.Close(), syncDirs(fs, dir, "")))
	return fs
}

func convert(t *testing.T, fs vfs.FS) (string, error) {
	return Convert(t.Context(), fs, dir, slog.New(slog.DiscardHandler))
}

func recordsOf(t *testing.T, fs vfs.FS) map[string]string {
	raw, err := storage.OpenRaw(fs, dir)
	check(t, err)
	defer raw.Close()
	records := map[string]string{}
	check(t, raw.Scan("", func(key, value []byte) error {
		records[string(key)] = string(value)
		return nil
	}))
	return records
}

func filesOf(t *testing.T, fs vfs.FS, dir string) map[string]string {
	names, err := fs.List(dir)
	check(t, err)
	files := map[string]string{}
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return name == "LOCK" }) {
		f, err := fs.Open(fs.PathJoin(dir, name))
		check(t, err)
		b, err := io.ReadAll(f)
		check(t, errors.Join(err, f.Close()))
		files[name] = string(b)
	}
	return files
}

// The test takes three images before each write: of a killed process, of a power failure, and of one that keeps some of the
// unsynced data.
func TestConversionSurvivesACrashAtEveryStep(t *testing.T) {
	fs := oldStore(t, map[string]string{"q" + oldID: "\x01" + `{"name":"q","config":{}}`})
	before := filesOf(t, fs, dir)
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	var mu sync.Mutex
	var images []*vfs.MemFS
	_, err := convert(t, errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			for _, percent := range []int{100, 0, 50} {
				images = append(images, fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: random}))
			}
		}
		return nil
	})))
	check(t, err)
	want := recordsOf(t, fs)
	for i, image := range append(images, fs.CrashClone(vfs.CrashCloneCfg{})) {
		if Needed(image, dir) {
			if _, err := convert(t, image); err != nil {
				t.Fatalf("image %d: %v\n%s", i, err, image)
			}
		}
		if got := recordsOf(t, image); !maps.Equal(got, want) || Needed(image, dir) {
			t.Fatalf("image %d has the records %q, want %q", i, got, want)
		}
		if !maps.Equal(filesOf(t, image, image.PathJoin(dir, originalDir)), before) {
			t.Fatalf("image %d has lost the original:\n%s", i, image)
		}
	}
}

func TestRecordsAreConverted(t *testing.T) {
	session := state.Session{
		ClientID: "c", Principal: "ann", Expiry: 9, HasQueue: true, Groups: []string{"g"}, Sent: []uint64{7},
		Will: &state.Will{Topic: "w", Payload: []byte("p")},
	}
	const user = "\x00\x03ann\x01c\x00"
	fs := oldStore(t, map[string]string{
		"!t":            "\x01\x00\x00\x00\x03",
		"aunclean-term": "\x01\x00\x00\x00\x01",
		"aclient/mqtt/session/c": "\x01\x01\x36\x01c\x03ann\x09\x00\x00" + "\x00\x00\x01w\x01p\x00\x00\x00\x00\x00\x00" +
			"\x00\x01\x07",
		"aclient/mqtt/groups/c":          "\x01" + `["g"]`,
		"aclient/mqtt/in/c/0001":         "\x01",
		"aclient/mqtt/out/c/0002":        "\x01seq",
		"aclient/plugin":                 "\x01data",
		"abinding/006/mqtt/c/a/#":        "\x03\x05\x03\x01\x01\x06mqtt:c\x01d\x00",
		"abinders/006/mqtt/c/a/#":        "\x01\x05" + user,
		"abinding/001/q/old":             "\x01\x05\x04\x00\x00\x00",
		"abinders/001/q/old":             "\x01\x04" + user,
		"asource/001/q/mqtt/c":           "\x01",
		"amove/1/2":                      "\x02\x04\x04\x01\x02\x03\x04\x05\x09\x06\x01\x01q\x00",
		"nmqtt/c":                        "\x01" + newID,
		"s" + oldID + "\x01\x09\x03\x01": "state",
	})
	_, err := convert(t, fs)
	check(t, err)
	want := map[string]string{
		"!v":                          "\x01\x00\x00\x00\x07",
		"asequence-limit":             "\x01\x00\x00\x04\x00\x00\x00\x00\x00",
		"aunclean-below":              "\x01\x00\x00\x02\x00\x00\x00\x00\x00",
		"aclient/mqtt/session/ann/c":  "\x01" + string(session.Append(nil)),
		"aclient/mqtt/in/ann:c/0001":  "\x01",
		"aclient/mqtt/out/ann:c/0002": "\x01seq",
		"aclient/plugin":              "\x01data",
		"abinding/00a/mqtt/ann/c/a/#": "\x01\x05\x03\x01\x01\x0amqtt:ann/c\x01d\x00" + user,
		"abinding/001/q/old":          "\x01\x05\x04\x00\x00\x00\x00\x00",
		"asource/001/q/mqtt/ann/c":    "\x01",
		"amove/1/2": "\x01\x04\x03\x01\x00\x00\x01\x02\x03\x04\x05\x09\x06\x01\x00\x07\x09\x00" +
			"\xff\xff\xff\xff\xff\x7f\x00\x00\x01q\x00\x00",
		"nmqtt/ann/c":                "\x01" + newID,
		"m" + newID + "\x00" + newID: "\x06\x00" + header + "body",
		"s" + newID + "\x01\x09\x00\x00\x03\x00\x00\x00\x00\x01": "state",
	}
	if got := recordsOf(t, fs); !maps.Equal(got, want) {
		t.Errorf("got the records\n%q, want\n%q", got, want)
	}
}

func TestDefaultsAreKeptIfTheStoreRecordsNoChoices(t *testing.T) {
	for other, want := range map[string]bool{
		`{"name":"other","config":{}}`:                         true,
		`{"name":"other","config":{},"creator":""}`:            false,
		`{"name":"other","config":{"explicit":["retention"]}}`: false,
	} {
		fs := oldStore(t, map[string]string{
			"q" + oldID: "\x01" + `{"name":"q","config":{}}`,
			"q\x03\x01": "\x01" + other,
		})
		_, err := convert(t, fs)
		check(t, err)
		if got := recordsOf(t, fs)["q"+newID]; strings.Contains(got, `"keep_defaults":true`) != want {
			t.Errorf("beside %s, got the record %q", other, got)
		}
	}
}

func TestQueueOfAGroupWithALongNameIsRenamed(t *testing.T) {
	group := strings.Repeat("g", 201)
	old := fmt.Sprintf("share/%%%x/a/#", sha256.Sum256([]byte(group)))
	fs := oldStore(t, map[string]string{
		"q" + oldID: "\x01" + `{"name":"` + old + `","config":{}}`,
		"n" + old:   "\x01" + newID,
	})
	_, err := convert(t, fs)
	check(t, err)
	want := "share/" + state.Key(group) + "/a/#"
	if got := recordsOf(t, fs); got["n"+want] == "" || !strings.Contains(got["q"+newID], want) {
		t.Errorf("got the records %q, want the queue %q", got, want)
	}
}

func TestSystemAttributesAreConverted(t *testing.T) {
	attribute := func(name, value string) string {
		b := change.AppendString([]byte{byte(message.AttributeSystem)}, name)
		return string(change.AppendString(change.AppendString(b, "Binary"), value))
	}
	old := "\x05\x08" + header + "size" + "\x02" +
		attribute("jms", "the mess"+"\x00\x00\x00\x00\x00\x00\x00\x09"+"\x02ID"+"\x1cprivate") +
		attribute("scheduled-publish", "\x01\x07stomp:c\x03ann") + "body"
	converted, err := new(converter).message([]byte(old))
	check(t, err)
	var m message.Stored
	check(t, message.Decode(converted, &m))
	m.Origin = message.OriginOpenWire
	e, _ := m.Envelope()
	if !e.Text || e.Timestamp != 9 || e.Transaction != 0 || string(e.MessageID) != "ID" || string(e.Private) != "\x1cprivate" {
		t.Errorf("got the envelope %+v", e)
	}
	if want := "\x01\x00\x11destination:ann/c" + "body"; !bytes.HasSuffix(converted, []byte(want)) {
		t.Errorf("got the record %q, want the end %q", converted, want)
	}
}

// fullFS has no free space once the new store has been created.
type fullFS struct{ vfs.FS }

func (f fullFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	if exists(f.FS, f.PathJoin(dir, stepWrite, "SYNCED")) {
		return vfs.DiskUsage{TotalBytes: 1 << 30, AvailBytes: 1 << 20}, nil
	}
	return vfs.DiskUsage{TotalBytes: 1 << 30, AvailBytes: 1 << 30}, nil
}

func TestFailedConversionNamesTheCauseAndChangesNothing(t *testing.T) {
	long := fmt.Sprintf(`{"name":"dsub/c/%0249d","config":{"attributes":{"stomp.user":"ann"}}}`, 0)
	for want, records := range map[string]map[string]string{
		`record "unknown"`:               {"aunknown": "\x01"},
		`record "client/mqtt/session/c"`: {"aclient/mqtt/session/c": "\x01\x01\x00\x01c"},
		`key "zzz"`:                      {"zzz": ""},
		`of queue "orders"`:              {"norders": "\x01" + newID, "m" + oldID + "\x00\x01\x01": "\x04"},
		`unknown field "color"`:          {"q" + oldID: "\x01" + `{"config":{"color":1}}`},
		`too long to include its user`:   {"q" + oldID: "\x01" + long},
		`broker backup create`:           {"!r": "\x02"},
		`make room`:                      nil,
	} {
		var fs vfs.FS = oldStore(t, records)
		if records == nil {
			fs = fullFS{fs}
		}
		before := filesOf(t, fs, dir)
		if _, err := convert(t, fs); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got the error %v, want %s", err, want)
		}
		if !maps.Equal(before, filesOf(t, fs, dir)) {
			t.Errorf("%s: the directory has changed", want)
		}
	}
}

func FuzzConvert(f *testing.F) {
	f.Add([]byte("m"+oldID+"\x00"+oldID), []byte("\x05\x3f"+header))
	f.Add([]byte("aclient/mqtt/session/c"), []byte("\x01\x01\x02"))
	f.Add([]byte("abinding/001/q/f"), []byte("\x03"))
	f.Fuzz(func(t *testing.T, key, value []byte) {
		raw, err := storage.OpenRaw(oldStore(t, nil), dir)
		check(t, err)
		defer raw.Close()
		c := converter{old: raw}
		if _, _, err := c.convert(key, value); err != nil && !errors.Is(err, errUnsupported) {
			t.Errorf("%s: %v", c.describe(key), err)
		}
	})
}
