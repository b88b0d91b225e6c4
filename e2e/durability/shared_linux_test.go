package durability

import (
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/dirlock"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Log messages that show a broker's role.
const (
	standbyLog = "waiting as a standby"
	primaryLog = "msg=ready"
)

// sharedDir starts brokers on one data directory. By default, they also have the same STOMP port.
type sharedDir struct {
	t           *testing.T
	path, stomp string
}

func newSharedDir(t *testing.T) sharedDir {
	t.Parallel()
	parent := t.TempDir()
	if err := dirlock.CheckFileSystem(parent); err != nil {
		t.Skipf("set TMPDIR to a local file system: %v", err)
	}
	return sharedDirIn(t, parent)
}

func sharedDirIn(t *testing.T, parent string) sharedDir {
	return sharedDir{t, filepath.Join(parent, "data"), clustertest.FreeAddresses(t, 1)[0]}
}

func (d sharedDir) spawn(prefix []string, args ...string) *harness.Node {
	admin := clustertest.FreeAddresses(d.t, 1)[0]
	n := harness.SpawnWithPrefix(d.t, prefix, append([]string{
		"--data", d.path, "--set", "storage.shared=true", "--frontends", "stomp",
		"--stomp-listen", d.stomp, "--stomp-ws-listen", "127.0.0.1:0", "--admin-listen", admin,
	}, args...)...)
	n.Admin = admin
	return n
}

// start starts a broker, and waits until it logs the given text.
func (d sharedDir) start(text string, args ...string) *harness.Node {
	d.t.Helper()
	return d.awaitLog(text, d.spawn(nil, args...))
}

// awaitLog waits until one of the brokers has logged the text, and returns that broker.
func (d sharedDir) awaitLog(text string, brokers ...*harness.Node) *harness.Node {
	d.t.Helper()
	var i int
	if err := harness.Eventually(harness.StopTimeout, func() (bool, error) {
		i = slices.IndexFunc(brokers, func(n *harness.Node) bool { return strings.Contains(n.Log.String(), text) })
		return i >= 0, nil
	}); err != nil {
		d.t.Fatalf("no broker logged %q:\n%s", text, brokers[0].Log)
	}
	return brokers[i]
}

func (d sharedDir) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d sharedDir) wantHTTP(host, path string, status int, text string) {
	d.t.Helper()
	got, body, err := harness.Get(d.t, "http://"+host+path)
	if got != status || !strings.Contains(string(body), text) {
		d.t.Errorf("GET %s: got %d %.500s (%v), want %d with %q", path, got, body, err, status, text)
	}
}

// wantCLI runs a command, with "test-password" as its input.
func (d sharedDir) wantCLI(code int, text string, args ...string) {
	d.t.Helper()
	cmd := exec.CommandContext(d.t.Context(), os.Getenv(harness.BrokerVariable), args...)
	cmd.Stdin = strings.NewReader("test-password")
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !strings.Contains(strings.Join(strings.Fields(string(out)), " "), text) {
		d.t.Errorf("broker %q: got %v and %s, want exit code %d and %q", args, err, out, code, text)
	}
}

// modified returns the modification time of everything in the directory.
func (d sharedDir) modified() map[string]time.Time {
	times := map[string]time.Time{}
	d.must(filepath.Walk(d.path, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			times[path] = info.ModTime()
		}
		return err
	}))
	return times
}

// failOver starts three brokers at once, and ends two primaries. The last broker must have all messages.
func (d sharedDir) failOver() {
	t, sent := d.t, 0
	brokers := []*harness.Node{d.spawn(nil), d.spawn(nil), d.spawn(nil)}
	for _, signal := range []os.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		primary := d.awaitLog(primaryLog, brokers...)
		brokers = slices.DeleteFunc(brokers, func(n *harness.Node) bool { return n == primary })
		for _, n := range brokers {
			d.wantHTTP(d.awaitLog(standbyLog, n).Admin, "/primaryz", http.StatusServiceUnavailable, "standby")
		}
		client := harness.DialSTOMP(t, d.stomp)
		for range 20 {
			client.Must(t, "SEND", fmt.Sprint(sent), "destination", "/queue/orders")
			sent++
		}
		d.must(primary.Cmd.Process.Signal(signal))
	}
	d.awaitLog(primaryLog, brokers...)
	client := harness.DialSTOMP(t, d.stomp)
	client.Subscribe(t, "orders", "auto")
	for i := range sent {
		if got := client.Next(t).Body; got != fmt.Sprint(i) {
			t.Fatalf("got message %s, want %d", got, i)
		}
	}
}

func TestSharedDirectoryFailsOver(t *testing.T) { newSharedDir(t).failOver() }

func TestSharedDirectoryStandbyReportsItsRole(t *testing.T) {
	d := newSharedDir(t)
	primary, own := d.start(primaryLog), clustertest.FreeAddresses(t, 1)[0]
	systemd, err := net.ListenPacket("unixgram", "@leasemq-"+own)
	d.must(err)
	defer systemd.Close()
	awaitStatus := func(text string) {
		t.Helper()
		d.must(systemd.SetDeadline(time.Now().Add(harness.StopTimeout)))
		for b, size := make([]byte, 1024), 0; string(b[:size]) != "STATUS="+text+" the shared data directory\nREADY=1"; {
			size, _, err = systemd.ReadFrom(b)
			d.must(err)
		}
	}
	standby := d.spawn([]string{"env", "NOTIFY_SOCKET=@leasemq-" + own}, "--stomp-listen", own)
	awaitStatus("Waiting as a standby for")
	d.wantHTTP(standby.Admin, "/livez", http.StatusOK, "ok")
	d.wantHTTP(standby.Admin, "/metrics", http.StatusOK, "\nbroker_storage_standby 1")
	for _, path := range []string{"/readyz", "/health", "/api/v1/queues", "/api/jolokia/version", "/debug/pprof/"} {
		d.wantHTTP(standby.Admin, path, http.StatusServiceUnavailable, "is a standby")
	}
	d.wantCLI(8, "role standby", "status", "--admin", standby.Admin)
	if conn, err := net.Dial("tcp", own); err == nil {
		conn.Close()
		t.Error("the standby accepted a client")
	}
	primary.Kill()
	awaitStatus("Running as the primary on")
	d.wantHTTP(standby.Admin, "/metrics", http.StatusOK, "\nbroker_storage_standby 0")
	d.wantCLI(0, "role primary", "status", "--admin", standby.Admin)
}

func TestSharedDirectoryHasOneWriter(t *testing.T) {
	d := newSharedDir(t)
	primary, backup := d.start(primaryLog), filepath.Join(t.TempDir(), "backup.tar")
	harness.CLI(t, primary, "backup", "download", backup)
	d.must(primary.Cmd.Process.Signal(syscall.SIGSTOP))
	_, err := syscall.Wait4(primary.PID(), nil, syscall.WUNTRACED, nil)
	d.must(err)
	d.must(os.Remove(filepath.Join(d.path, "LOCK")))
	before := d.modified()

	standby := d.start(standbyLog, "--admin-listen", primary.Admin, "--set", "log.audit_file="+filepath.Join(d.path, "audit.json"))
	d.start("is in use by another process", "--set", "storage.shared=false", "--stomp-listen", "127.0.0.1:0")
	d.wantCLI(1, "stop the broker first", "restore", backup, "--data", d.path, "--yes")
	d.wantCLI(1, "stop the broker first", "store", "verify", d.path)
	if n := d.start(standbyLog); n.Stop() != 0 {
		t.Errorf("a standby did not stop cleanly:\n%s", n.Log)
	}
	if after := d.modified(); !maps.Equal(before, after) {
		t.Errorf("the directory changed from %v to %v", before, after)
	}
	primary.Kill()
	d.awaitLog(primaryLog, standby)
	d.wantHTTP(primary.Admin, "/primaryz", http.StatusOK, "ok") // the standby took over this port too
}

func TestSharedDirectoryMustStayInPlace(t *testing.T) {
	d := newSharedDir(t)
	brokers := []*harness.Node{d.start(primaryLog), d.start(standbyLog)}
	d.must(os.Rename(d.path, d.path+".old"))
	d.must(os.MkdirAll(d.path, 0o700))
	for _, n := range brokers {
		<-d.awaitLog("moved, deleted or replaced", n).Exited
	}
	if files, _ := filepath.Glob(d.path + "/[0-9A-M]*"); files != nil {
		t.Errorf("a broker wrote store files to the new directory: %v", files)
	}
}

// On GFS2, a standby's lookups in the directory make the primary depend on the standby's host. A standby that makes none
// keeps working when the directory is moved, and notices that only once it has the lock.
func TestSharedDirectoryStandbyDoesNotPollThePath(t *testing.T) {
	d := newSharedDir(t)
	addresses := clustertest.FreeAddresses(t, 2)
	start := func(text, address string) *harness.Node {
		return d.start(text, "--frontends", "openwire", "--openwire-listen", address, "--set", "openwire.update_cluster_clients=true")
	}
	awaitFiles := func(dir string, count int) (files []string) {
		t.Helper()
		d.must(harness.Eventually(harness.StopTimeout, func() (bool, error) {
			files, _ = filepath.Glob(filepath.Join(dir, "addresses", "*"))
			return len(files) == count, nil
		}))
		return files
	}
	primary, standby := start(primaryLog, addresses[0]), start(standbyLog, addresses[1])
	awaitFiles(d.path, 2)
	d.must(primary.Cmd.Process.Signal(syscall.SIGSTOP))
	_, err := syscall.Wait4(primary.PID(), nil, syscall.WUNTRACED, nil)
	d.must(err)
	moved := d.path + ".old"
	d.must(os.Rename(d.path, moved))
	files, _ := filepath.Glob(filepath.Join(moved, "addresses", "*"))
	for range 3 { // each round spans several attempts to take the lock
		for _, file := range files {
			d.must(os.RemoveAll(file))
		}
		files = awaitFiles(moved, 1)
	}
	primary.Kill()
	<-d.awaitLog("moved, deleted or replaced", standby).Exited
}

func TestSharedDirectoryStandbyFollowsItsFiles(t *testing.T) {
	d := newSharedDir(t)
	config, users := filepath.Join(t.TempDir(), "broker.yaml"), filepath.Join(t.TempDir(), "users")
	write := func(more string) {
		d.must(os.WriteFile(config, []byte("users_file: "+users+"\nadmin: {roles: {admin: [ann, bob, eve]}}\n"+more), 0o600))
	}
	as := func(user string, n *harness.Node) string { return user + ":test-password@" + n.Admin }
	write("")
	d.wantCLI(0, "", "user", "add", "ann", "--users-file", users)
	d.wantCLI(0, "", "user", "add", "eve", "--users-file", users)
	primary, standby := d.start(primaryLog, "--config", config), d.start(standbyLog, "--config", config)
	d.wantCLI(0, "", "user", "add", "bob", "--admin", as("ann", primary))

	write("queues: {first: {}}") // needs no signal
	primary.Kill()
	primary = d.awaitLog(primaryLog, standby)
	d.wantHTTP(as("bob", primary), "/api/v1/queues/first", http.StatusOK, "")
	d.wantHTTP(primary.Admin, "/api/v1/queues", http.StatusUnauthorized, "")

	standby = d.start(standbyLog, "--config", config)
	write("queues: {second: {}}\nmax_connections: 77")
	d.must(standby.Cmd.Process.Signal(syscall.SIGHUP))
	d.awaitLog("keys=max_connections", standby)
	write("queues: [") // must prevent neither the failover nor the revocation
	d.awaitLog("reload failed", standby)
	d.wantCLI(0, "", "user", "rm", "eve", "--users-file", users)
	primary.Kill()
	primary = d.awaitLog(primaryLog, standby)
	d.wantHTTP(as("ann", primary), "/api/v1/queues/second", http.StatusOK, "")
	d.wantHTTP(as("ann", primary), "/api/v1/node", http.StatusOK, "restart to apply max_connections")
	d.wantHTTP(as("eve", primary), "/api/v1/queues", http.StatusUnauthorized, "")
}

func TestSharedDirectoryKeepsTheNewestDeclarations(t *testing.T) {
	d := newSharedDir(t)
	first := filepath.Join(t.TempDir(), "first.yaml")
	second := filepath.Join(t.TempDir(), "second.yaml")
	bind := func(file, filter string) {
		d.must(os.WriteFile(file, []byte("queues: {a: {}}\ntopics: {bindings: [{queue: a, filter: "+filter+"}]}"), 0o600))
	}
	bind(first, "v1")
	bind(second, "v1")
	primary := d.start(primaryLog, "--config", first)
	standby := d.start(standbyLog, "--config", second)
	bind(second, "v2")
	bind(first, "v3")
	d.must(primary.Cmd.Process.Signal(syscall.SIGHUP))
	d.awaitLog("configuration reloaded", primary)
	primary.Kill()
	primary = d.awaitLog(primaryLog, standby)
	d.wantHTTP(primary.Admin, "/api/v1/topics/bindings", http.StatusOK, `"bindings":[{"filter":"v3"`)
	d.wantHTTP(primary.Admin, "/readyz?verbose", http.StatusOK, "another node has applied newer")
}

func TestSharedDirectoryExcludesOtherStorage(t *testing.T) {
	d := newSharedDir(t)
	d.wantCLI(2, "turn off storage.in_memory", "serve", "--set", "storage.shared=true", "--memory")
	d.wantCLI(2, "needs its own data directory", "serve", "--set", "storage.shared=true", "--node", "a")
}

func TestSharedDirectoryFileSystems(t *testing.T) {
	tier.Slow(t)
	onImage := func(kind string) string {
		return "truncate -s 2G image && mkfs." + kind + " -q image && mount -o loop image mnt"
	}
	for kind, c := range map[string]struct {
		mount    string
		accepted bool
	}{
		"ext4":    {onImage("ext4"), true},
		"xfs":     {onImage("xfs"), true},
		"btrfs":   {onImage("btrfs"), true},
		"tmpfs":   {"mount -t tmpfs -o size=1g tmpfs mnt", true},
		"fuse":    {"mkdir lower && bindfs lower mnt", false},
		"overlay": {"mkdir lower upper work && mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay mnt", false},
	} {
		t.Run(kind, func(t *testing.T) {
			d := mountDir(t, c.mount)
			if c.accepted {
				d.failOver()
				return
			}
			<-d.awaitLog(" on "+kind, d.start("replicated pair")).Exited
			if _, err := os.Stat(d.path); err == nil {
				t.Error("the refused directory was created")
			}
			d.start(primaryLog, "--set", "storage.shared=false").Stop() // a single broker may use it
		})
	}
}

// mountDir runs a command that mounts a file system on "mnt", and returns a data directory that is reached through a link.
func mountDir(t *testing.T, mount string) sharedDir {
	cmd := exec.Command("sh", "-c", "mkdir mnt && ln -s mnt link && "+mount)
	cmd.Dir = t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Skipf("needs root, and support for the file system in the kernel and its tools: %v: %s", err, out)
	}
	d := sharedDirIn(t, filepath.Join(cmd.Dir, "link"))
	t.Cleanup(func() { d.must(syscall.Unmount(filepath.Join(cmd.Dir, "mnt"), syscall.MNT_DETACH)) })
	return d
}

// Nothing may write a store on a network file system, but its data must remain available for a move to a local disk.
func TestNetworkFileSystemIsRefused(t *testing.T) {
	tier.Slow(t)
	d := mountDir(t, "mkdir lower && bindfs -o subtype=glusterfs lower mnt") // needs no server
	local := filepath.Join(t.TempDir(), "data")
	harness.StartNode(t, "--data", local).Stop()
	d.must(os.CopyFS(d.path, os.DirFS(local)))

	empty := d.path + "-new"
	free := clustertest.FreeAddresses(t, 2)
	member := []string{"--data", empty, "--node", "a", "--cluster-listen", free[0], "--gossip-listen", free[1], "--join", free[1]}
	const refusal = "move the directory to a local disk"
	for _, args := range [][]string{nil, member, append(member, "--witness")} {
		<-d.start(refusal, append([]string{"--set", "storage.shared=false"}, args...)...).Exited
	}
	d.wantCLI(1, refusal, "restore", local, "--data", empty, "--yes")
	d.wantCLI(1, refusal, "store", "salvage", local, d.path+"-salvaged")
	d.wantCLI(0, refusal, "config", "check", "--data", d.path)

	d.wantCLI(0, "", "store", "verify", d.path)
	d.wantCLI(0, "", "restore", d.path, "--data", local, "--yes")
}
