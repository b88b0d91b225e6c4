package node

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node/internal/filewatch"
	"github.com/leasemq/broker/node/pluginhost"
)

func TestOnlyThePasswordOfTheDatabaseChangesWithoutARestart(t *testing.T) {
	const postgres, mysql = "postgres://app:old@db/app?sslmode=require", "mysql://app:old@db1,db2/app"
	for _, c := range []struct {
		before, after string
		applies       bool
	}{
		{postgres, "postgres://app:n%40w:1@db/app?sslmode=require", true},
		{mysql, "mysql://app:new@db1,db2/app", true},
		{"mysql://app@db/app", "mysql://app:new@db/app", true},
		{"postgres://db/app?password=old&user=app", "postgres://db/app?password=new&user=app", true},
		{postgres, "postgres://app:new@other/app?sslmode=require", false},
		{postgres, "postgres://app:new@db/other?sslmode=require", false},
		{postgres, "postgres://other:new@db/app?sslmode=require", false},
		{postgres, "postgres://app:new@db/app", false},
		{postgres, "postgres://app:ne", false},
		{mysql, "mysql://app:new%zz@db1,db2/app", false},
		{mysql, "", false},
	} {
		want := c.before
		if c.applies {
			want = c.after
		}
		for _, inFile := range []bool{true, false} {
			path := filepath.Join(t.TempDir(), "url")
			configure := func(url string) configs.Config {
				config := configs.Default()
				config.Cluster.DatabaseURL = configs.Secret(url)
				if inFile {
					config.Cluster.DatabaseURLFile = path
					if err := os.WriteFile(path, []byte(url+"\n"), 0o600); err != nil {
						t.Fatal(err)
					}
				}
				return config
			}
			var r reloadState
			r.start(configure(c.before), new(pluginhost.Set))
			next := configure(c.after)
			if got := r.database.refresh(); inFile && got != want {
				t.Errorf("with %q in the file, a connection uses %q, want %q", c.after, got, want)
			}
			r.sums = filewatch.Read(r.watched())
			_, _, r.needRestart = r.merge(next, nil)
			if keys, _ := r.reportRestart(); (keys == nil) != c.applies {
				t.Errorf("the change from %q to %q needs a restart for %q", c.before, c.after, keys)
			}
			if err := os.RemoveAll(path); err != nil {
				t.Fatal(err)
			}
			if got := r.database.refresh(); got != want {
				t.Errorf("after the change to %q, a connection uses %q, want %q", c.after, got, want)
			}
		}
	}
}
