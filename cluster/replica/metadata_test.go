package replica

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/go-json-experiment/json"

	"github.com/leasemq/broker/cluster/internal/identity"
	"github.com/leasemq/broker/core/change"
)

// metadataWithoutChecksum is a cluster.json file as older broker versions wrote it.
const metadataWithoutChecksum = `{"version":1,"cluster":"c","node":"a","id":"X","generation":2,
"log":[{"node":"a","route":"h:1"},{"node":"b","route":"h:2"},{"node":"w","route":"h:3","witness":true}]}`

// upgradedMetadata creates a metadata file in the old format, then opens the file to upgrade it. The results are the
// directory, the metadata and the file's new contents.
func upgradedMetadata(t *testing.T) (dir string, md *metadata, contents []byte) {
	t.Helper()
	dir = t.TempDir()
	setMetadataFile(t, dir, metadataName, []byte(metadataWithoutChecksum))
	f, err := openMetadata(dir, "c", "a", 0, slog.Default())
	if err != nil {
		t.Fatal(err)
	}
	if contents, err = os.ReadFile(filepath.Join(dir, metadataName)); err != nil {
		t.Fatal(err)
	}
	return dir, f.get(), contents
}

// setMetadataFile replaces a file, or deletes it if contents is nil.
func setMetadataFile(t *testing.T, dir, name string, contents []byte) {
	t.Helper()
	err := os.RemoveAll(filepath.Join(dir, name))
	if err == nil && contents != nil {
		err = os.WriteFile(filepath.Join(dir, name), contents, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestEveryMetadataFlipAndTruncationIsDetected(t *testing.T) {
	dir, _, intact := upgradedMetadata(t)
	for i := range intact {
		variants := [][]byte{intact[:i]}
		for bit := range 8 {
			flipped := bytes.Clone(intact)
			flipped[i] ^= 1 << bit
			variants = append(variants, flipped)
		}
		for _, damaged := range variants {
			setMetadataFile(t, dir, metadataName, damaged)
			if _, err := readMetadataFile(filepath.Join(dir, metadataName)); !errors.Is(err, change.ErrCorrupt) {
				t.Fatalf("reading %q returned %v, want ErrCorrupt", damaged, err)
			}
		}
	}
}

func TestMetadataIsRepairedOrRefused(t *testing.T) {
	dir, want, intact := upgradedMetadata(t)
	quiet := slog.New(slog.DiscardHandler)
	for _, name := range []string{metadataName, metadataCopyName} {
		for _, damaged := range [][]byte{nil, {}, bytes.Replace(intact, []byte("h:2"), []byte("h:3"), 1)} {
			setMetadataFile(t, dir, name, damaged)
			if f, err := openMetadata(dir, "c", "a", 0, quiet); err != nil || !reflect.DeepEqual(f.get(), want) {
				t.Fatalf("with %s damaged to contain %q, the metadata was not recovered (error %v)", name, damaged, err)
			}
			if got, err := os.ReadFile(filepath.Join(dir, name)); !bytes.Equal(got, intact) {
				t.Errorf("%s was not rewritten: %q, %v", name, got, err)
			}
		}
	}
	setMetadataFile(t, dir, metadataName, intact[:50])
	setMetadataFile(t, dir, metadataCopyName, nil)
	if _, err := openMetadata(dir, "c", "a", 0, quiet); err == nil || !strings.Contains(err.Error(), "remove them and restart") {
		t.Errorf("with no intact metadata file, openMetadata returned %v, want advice to remove the files and restart", err)
	}
	setMetadataFile(t, dir, metadataName, nil)
	if err := os.MkdirAll(filepath.Join(dir, logDir, "jetstream"), 0o700); err != nil {
		t.Fatal(err)
	}
	if CheckStandalone(dir) == nil {
		t.Error("CheckStandalone accepted a cluster directory that has lost its metadata")
	}
	if _, err := openMetadata(dir, "c", "a", 0, quiet); err != nil {
		t.Errorf("openMetadata still fails after the damaged files were removed: %v", err)
	}
}

func TestMetadataSurvivesDowngrade(t *testing.T) {
	dir, want, contents := upgradedMetadata(t)
	var old metadata
	if err := json.Unmarshal(contents, &old); err != nil || !reflect.DeepEqual(&old, want) || old.Version != 1 {
		t.Errorf("an older version would read %+v (error %v), want %+v", old, err, want)
	}
	// After a downgrade, the older broker updates cluster.json but not its backup copy. The outdated copy must not
	// override that update.
	setMetadataFile(t, dir, metadataName, []byte(strings.Replace(metadataWithoutChecksum, `"generation":2`, `"generation":3`, 1)))
	if md, err := readMetadata(dir, slog.Default()); err != nil || md.Generation != 3 {
		t.Errorf("metadata = %+v (error %v), want generation 3", md, err)
	}
}

func TestLogServerAcceptsOnlyLogMembers(t *testing.T) {
	_, md, _ := upgradedMetadata(t)
	for name, want := range map[string]bool{"b": true, "d": false} {
		id, err := identity.New([]byte(loopbackSecret), "c", name)
		if err != nil {
			t.Fatal(err)
		}
		certificates, err := x509.ParseCertificates(id.Client().Certificates[0].Certificate[0])
		if err != nil {
			t.Fatal(err)
		}
		if err := md.restrictToLogMembers(id.Peers()).VerifyConnection(tls.ConnectionState{PeerCertificates: certificates}); (err == nil) != want {
			t.Errorf("verifying the certificate of node %s returned %v, want success = %t", name, err, want)
		}
	}
}
