//go:build unix

package compat

import (
	"context"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// anyPorts keeps a node away from the default ports, which other tests use.
var anyPorts = []string{
	"--frontends=sqs", "--sqs-listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0",
	"--cluster-listen=127.0.0.1:0", "--set=cluster.gossip_listen=127.0.0.1:0", "--cluster-relay-listen=127.0.0.1:0",
}

// hasJetStreamLog reports whether the nodes in dir kept their embedded log in NATS JetStream.
func hasJetStreamLog(dir string) bool {
	found, _ := filepath.Glob(filepath.Join(dir, "a0", "*", "jetstream")) // the pattern is valid
	return len(found) > 0
}

func TestJetStreamLogIsRefusedAndLeftUntouched(t *testing.T) {
	t.Parallel()
	verifyRefusal(t, unpack(t, filepath.Join("testdata", "82da79be", "cluster.zip")))
}

// verifyRefusal checks that each node of shard 0 names the steps of the migration, and changes nothing.
func verifyRefusal(t *testing.T, dir string) {
	secret := secretFile(t, clusterSecret)
	for node, role := range map[string]string{"a0": "--witness=false", "b0": "--witness=false", "w0": "--witness"} {
		t.Run(node, func(t *testing.T) {
			data := filepath.Join(dir, node)
			before := readTree(t, data)

			ctx, cancel := context.WithTimeout(t.Context(), harness.StartTimeout)
			defer cancel()
			serve := exec.CommandContext(ctx, os.Getenv(harness.BrokerVariable), "serve", "--data", data, "--node", node, role,
				"--cluster-secret-file", secret, "--join", "127.0.0.1:1")
			serve.Args = append(serve.Args, anyPorts...)
			out, err := serve.CombinedOutput()
			if serve.ProcessState.ExitCode() != 1 {
				t.Errorf("the broker ended with %v, want exit status 1", err)
			}
			contains(t, string(out), "broker backup download")
			contains(t, string(out), "broker restore")

			after := readTree(t, data)
			for path, want := range before {
				if got, ok := after[path]; !ok || got != want {
					t.Errorf("the broker changed or removed %s", path)
				}
				delete(after, path)
			}
			for path := range after {
				t.Errorf("the broker created %s", path)
			}
		})
	}
}

// readTree maps each path in dir to the file's contents, or to "" for a directory.
func readTree(t *testing.T, dir string) map[string]string {
	tree := map[string]string{}
	check(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		tree[path] = ""
		if err != nil || entry.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		tree[path] = string(b)
		return err
	}))
	return tree
}
