package deploy

import (
	"bufio"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

func checkPackageMetadata(t *testing.T, r release, arch string) {
	deb, rpm := r.artifact("linux", arch, "deb"), r.artifact("linux", arch, "rpm")
	debArch := map[string]string{"amd64": "amd64", "arm64": "arm64", "arm": "armhf"}[arch]
	rpmArch := map[string]string{"amd64": "x86_64", "arm64": "aarch64", "arm": "armv6hl"}[arch]
	verifyChecksum(t, r, deb)
	verifyChecksum(t, r, rpm)
	expectText(t, shellOutput(t, r.dir, `dpkg-deb --field "$1"; dpkg-deb --contents "$1"`, deb),
		"Package: leasemq\n", "Architecture: "+debArch+"\n", "/usr/share/zsh/vendor-completions/_broker")
	const query = `%{NAME} %{ARCH} %{LICENSE}\n[%{FILENAMES} %{FILEFLAGS:fflags}\n]`
	expectText(t, shellOutput(t, r.dir, `rpm --checksig "$1"; rpm -qp --queryformat "$2" "$1"`, rpm, query),
		"digests OK", "leasemq "+rpmArch+" Apache-2.0\n",
		"/etc/leasemq/broker.yaml cn\n", "/usr/share/zsh/site-functions/_broker") // "cn" means %config(noreplace)
}

// packageCommands holds the shell commands of one package manager.
type packageCommands struct{ install, upgrade, remove string }

func debCommands(r release) packageCommands {
	file := "/run/dist/" + r.artifact("linux", runtime.GOARCH, "deb")
	return packageCommands{
		install: "dpkg --install " + file,
		// Repack the package with a higher version and a different default configuration.
		upgrade: "dpkg-deb --raw-extract " + file + ` /run/next
			sed -i 's/^Version: /&1:/' /run/next/DEBIAN/control
			echo '# A new default.' >>/run/next/etc/leasemq/broker.yaml
			dpkg-deb -Znone --build /run/next /run/next.deb
			dpkg --force-confold --install /run/next.deb`,
		remove: "dpkg --purge leasemq",
	}
}

func rpmCommands(r release) packageCommands {
	file := "/run/dist/" + r.artifact("linux", runtime.GOARCH, "rpm")
	// On Debian, the RPM database is empty, so rpm cannot check dependencies.
	return packageCommands{"rpm --install --nodeps " + file, "rpm --reinstall --nodeps " + file, "rpm --erase leasemq"}
}

// checkPackageLifecycle installs, runs, upgrades and removes a package.
func checkPackageLifecycle(t *testing.T, r release, commands packageCommands) {
	const enabledLink = "/etc/systemd/system/multi-user.target.wants/leasemq.service"
	d := newDisposableRoot(t, r.dir)
	d.run(commands.install)
	expectText(t, d.run("stat -c '%a %U:%G' /etc/leasemq/broker.yaml; getent passwd leasemq"), "640 root:leasemq", "nologin")
	d.run(". /usr/share/bash-completion/completions/broker; complete -p broker")
	if out := d.run("systemd-analyze verify /usr/lib/systemd/system/leasemq.service 2>&1"); out != "" {
		t.Errorf("systemd-analyze verify printed:\n%s", out)
	}
	d.run("test ! -L " + enabledLink + "; systemctl enable leasemq")

	node := d.startService()
	d.run("broker queue create orders; broker pub orders kept")
	d.run("echo 'quotas: {queues: 77}' >>/etc/leasemq/broker.yaml")
	for _, command := range unitValues(t, "ExecReload") {
		d.run("MAINPID=" + strconv.Itoa(node.PID()) + " " + asServiceUser + command)
	}
	d.awaitNotification("RELOADING=1")
	d.awaitNotification("STATUS=Running\nREADY=1")
	d.stopService(node)

	d.run(commands.upgrade)
	d.run("grep -q 'queues: 77' /etc/leasemq/broker.yaml; test -L " + enabledLink)

	// Follow the installation guide's steps for serving other machines.
	steps := regexp.MustCompile(`(?s)sudo rm /etc/leasemq/broker.yaml.*?\n(?:sudo systemctl)`).
		FindString(shellOutput(t, root, "cat docs/start/installation.md"))
	d.run(strings.TrimSuffix(strings.ReplaceAll(steps, "sudo ", ""), "systemctl"))
	node = d.startService()
	expectText(t, d.run(". /etc/leasemq/admin.env; broker queue peek orders"), "kept")
	d.stopService(node)

	d.run(commands.remove)
	d.run("test ! -e /usr/bin/broker; test ! -L " + enabledLink + "; getent passwd leasemq")
	d.run("/run/broker store verify /var/lib/leasemq")
}

// asServiceUser is a command prefix that drops privileges in the way that the unit does.
const asServiceUser = "setpriv --reuid leasemq --regid leasemq --clear-groups --no-new-privs --bounding-set -all "

// disposableRoot is a writable overlay of this machine's root file system, with its own network. Changes to it are
// kept in memory and disappear when the test ends. systemd does not run in it.
type disposableRoot struct {
	t      *testing.T
	enter  []string      // the command prefix that runs a program in the root
	notify *net.UnixConn // the service's NOTIFY_SOCKET
}

// newDisposableRoot creates a root that has the directory dist at /run/dist, and the broker under test at /run/broker.
func newDisposableRoot(t *testing.T, dist string) *disposableRoot {
	const setup = `mount -t tmpfs tmpfs overlay
		mkdir overlay/{upper,work,root}
		mount -t overlay overlay -o lowerdir=/,upperdir=overlay/upper,workdir=overlay/work overlay/root
		cd overlay/root
		mount -t proc proc proc
		mount --rbind /dev dev
		mount -t tmpfs -o mode=755 tmpfs run
		mkdir run/dist
		touch run/notify run/broker
		mount --bind -o ro "$1" run/dist
		mount --bind -o ro "$LEASEMQ_BROKER" run/broker
		mount --bind ../../notify run/notify
		ip link set lo up
		echo ready
		exec cat`
	dir := t.TempDir()
	notify, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(dir, "notify")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = notify.Close() })
	shellOutput(t, dir, "mkdir overlay; chmod 666 notify")

	// The namespaces last until the final 'cat' exits, which happens at the latest when its input is closed.
	holder := exec.CommandContext(t.Context(), "unshare", "--mount", "--net", "bash", "-ec", setup, "bash", dist)
	holder.Dir, holder.Stderr = dir, os.Stderr
	_, _ = holder.StdinPipe()
	out, _ := holder.StdoutPipe()
	if err := holder.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = holder.Wait() })
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		t.Fatalf("cannot create the disposable root, which needs root privileges and overlayfs: %v", err)
	}
	return &disposableRoot{t, []string{
		"nsenter", "--mount", "--net", "--target", strconv.Itoa(holder.Process.Pid),
		"chroot", filepath.Join(dir, "overlay/root"),
		"env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "bash", "-ec",
	}, notify}
}

// run runs a Bash script in the root and returns its standard output.
func (d *disposableRoot) run(script string) string {
	d.t.Helper()
	return shellOutput(d.t, "", `timeout 5m "$@"`, slices.Concat(d.enter, []string{script})...)
}

// startService runs the unit's ExecStart command as the package's user, and waits until the broker is ready.
func (d *disposableRoot) startService() *harness.Node {
	d.t.Helper()
	d.run("install -d -o leasemq -g leasemq -m 700 /var/lib/" + unitValues(d.t, "StateDirectory")[0])
	start := "NOTIFY_SOCKET=/run/notify exec " + asServiceUser + unitValues(d.t, "ExecStart")[0]
	node := harness.SpawnCommand(d.t, slices.Concat(d.enter, []string{start}))
	d.t.Cleanup(func() { d.t.Logf("broker log:\n%s", node.Log) })
	d.awaitNotification("READY=1")
	return node
}

func (d *disposableRoot) stopService(node *harness.Node) {
	d.t.Helper()
	if code := node.Stop(); code != 0 {
		d.t.Fatalf("the broker exited with code %d", code)
	}
	d.awaitNotification("STOPPING=1")
}

// awaitNotification skips the service's notifications until one contains want.
func (d *disposableRoot) awaitNotification(want string) {
	d.t.Helper()
	_ = d.notify.SetReadDeadline(time.Now().Add(harness.StartTimeout))
	for b := make([]byte, 4096); ; {
		n, err := d.notify.Read(b)
		if err != nil {
			d.t.Fatalf("wait for the notification %q: %v", want, err)
		}
		if strings.Contains(string(b[:n]), want) {
			return
		}
	}
}
