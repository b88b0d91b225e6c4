package storage

import (
	"encoding/binary"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/leasemq/broker/core/change"
)

// imagesOfFormat returns a store that claims the given format, as a crash and as a clean close leave it. Both have a
// table and a WAL with records.
func imagesOfFormat(t *testing.T, version, syncedVersion uint32) map[string]storeImage {
	o := onMem()
	d, _ := mustOpen(t, o)
	record := append(appendNumber(nil, 2, version), "fields of a later version"...)
	noError(t, d.pebble.Set([]byte(keyFormat), record, pebble.Sync))
	addMessages(t, d, 10, 100)
	noError(t, d.pebble.Flush())
	addMessages(t, d, 10, 100)
	images := map[string]storeImage{"crashed": imageOf(t, o.FS, "data")}
	noError(t, d.Close())
	images["closed"] = imageOf(t, o.FS, "data")
	for _, image := range images {
		b := image[syncedName]
		binary.LittleEndian.PutUint32(b, syncedVersion)
		binary.LittleEndian.PutUint32(b[syncedBytes-4:], maskedCRC(b[:syncedBytes-4]))
	}
	return images
}

func withoutFiles(image storeImage, part string) storeImage {
	image = maps.Clone(image)
	maps.DeleteFunc(image, func(name string, _ []byte) bool { return strings.Contains(name, part) })
	return image
}

func TestOtherFormatIsRefusedAndLeftUntouched(t *testing.T) {
	for _, c := range []struct {
		version, syncedVersion uint32
		want                   string
	}{
		{BaseFormat - 1, 1, "an earlier version"},
		{FormatVersion + 1, FormatVersion + 1, "a newer version"},
	} {
		for state, intact := range imagesOfFormat(t, c.version, c.syncedVersion) {
			for variant, image := range map[string]storeImage{
				"intact":           intact,
				"without SYNCED":   withoutFiles(intact, syncedName),
				"without manifest": withoutFiles(intact, "MANIFEST"),
				"without tables":   withoutFiles(intact, ".sst"),
			} {
				o := image.options(t)
				o.OnLock = func() { t.Error("OnLock was called") }
				_, _, err := Open(o)
				if !errors.Is(err, ErrFormat) || errors.Is(err, change.ErrCorrupt) || !strings.Contains(err.Error(), c.want) {
					t.Errorf("format %d, %s, %s: Open returned %v, want ErrFormat about %s", c.version, state, variant, err, c.want)
				}
				if !maps.EqualFunc(image, imageOf(t, o.FS, "data"), slices.Equal) {
					t.Errorf("format %d, %s, %s: Open changed the files", c.version, state, variant)
				}
			}
		}
	}
}

func TestDamageIsNotMistakenForAnotherFormat(t *testing.T) {
	for state, intact := range imagesOfFormat(t, FormatVersion, FormatVersion) {
		for _, base := range []storeImage{intact, withoutFiles(intact, syncedName)} {
			for name, data := range base {
				images := []storeImage{withoutFiles(base, name)}
				for _, at := range []int{0, 1, 40, len(data) / 2} {
					if at < len(data) {
						flipped := slices.Clone(data)
						flipped[at] ^= 3 // turns the version at the start of SYNCED into another plausible one
						images = append(images, base.with(name, flipped))
					}
				}
				for _, image := range images {
					if err := checkDirFormat(image.options(t).FS, "data"); err != nil {
						t.Errorf("%s store with damage in %s: %v", state, name, err)
					}
				}
			}
		}
	}
}

func TestFormatIsRaisedOnlyByItsEdit(t *testing.T) {
	raise := change.Edit{Kind: change.EditRaiseFormat, Ref: change.Ref{Seq: FormatVersion}}
	requireFormat := func(what, dir string, want uint32) {
		t.Helper()
		_, synced, err := readSynced(vfs.Default, dir)
		noError(t, err)
		db, err := openReadOnly(vfs.Default, dir)
		noError(t, err)
		recorded, err := readFormat(db)
		noError(t, errors.Join(err, db.Close()))
		if synced != want || recorded != want {
			t.Errorf("%s has format %d in SYNCED and %d in its record, want %d", what, synced, recorded, want)
		}
	}
	salvage := func(dir string) string {
		s := &Salvage{}
		s.DB, _ = mustOpen(t, Options{Dir: t.TempDir(), Sync: SyncNever})
		noError(t, errors.Join(s.Read(t.Context(), dir), s.Finish(), s.Close()))
		return s.opts.Dir
	}
	o := Options{Dir: t.TempDir()}
	for _, want := range []uint32{BaseFormat, FormatVersion} {
		d, _ := mustOpen(t, o)
		mustCommit(t, d, put(ref(1, change.Seq(want)), body(1)))
		if want == FormatVersion {
			mustCommit(t, d, raise)
		}
		backup, tables := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "tables")
		_, err := d.Checkpoint(backup)
		noError(t, err)
		_, err = d.CheckpointTables(t.Context(), tables)
		noError(t, errors.Join(err, d.Close()))
		requireFormat("the store", o.Dir, want)
		requireFormat("a checkpoint", backup, want)
		requireFormat("a checkpoint of the tables", tables, want)

		d, _ = mustOpen(t, o)
		noError(t, d.Close())
		requireFormat("the reopened store", o.Dir, want)
		requireFormat("a salvaged store", salvage(o.Dir), want)
		noError(t, os.Remove(filepath.Join(backup, syncedName)))
		requireFormat("a store salvaged without SYNCED", salvage(backup), want)
		for _, pattern := range []string{"*.sst", "*.log"} {
			files, _ := filepath.Glob(filepath.Join(tables, pattern))
			for _, file := range files {
				noError(t, os.Remove(file))
			}
		}
		requireFormat("a store salvaged without its format record", salvage(tables), want)
	}

	raise.Seq++
	if err := Encode(changeOf(raise), new(pebble.Batch)); !errors.Is(err, ErrFormat) {
		t.Errorf("raising the store to an unknown format returned %v, want ErrFormat", err)
	}
}
