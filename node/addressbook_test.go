package node

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestAddressBookForgetsStoppedBrokers(t *testing.T) {
	dir := t.TempDir()
	book := func(address string) *addressBook {
		return &addressBook{own: map[string]string{"openwire": address}, dir: dir}
	}
	primary, standby, stopped := book("a:1"), book("b:1"), book("c:1")
	folder, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer folder.Close()
	err = errors.Join(standby.renew(folder), stopped.renew(folder))
	files, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, file := range files {
		err = errors.Join(err, os.Chtimes(file, time.Time{}, time.Now().Add(-2*addressLifetime)))
	}
	err = errors.Join(err, primary.renew(folder), standby.renew(folder), os.WriteFile(filepath.Join(dir, "partial.json"), []byte(`{"openwire":"d`), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	primary.read()
	if got := primary.others("openwire"); !slices.Equal(got, []string{"b:1"}) {
		t.Errorf("the other brokers are %q, want only the standby", got)
	}
}
