// Package jms tests the OpenWire frontend with ActiveMQ's unmodified Java clients, and the AMQP frontend with Qpid JMS.
// The Java programs are in testdata. "make integration" runs a smoke test, and "make conformance" runs all tests
// through .ci/jms.
package jms

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// conformanceOnly skips a slow test unless LEASEMQ_CONFORMANCE is 1.
func conformanceOnly(t *testing.T) {
	t.Helper()
	if os.Getenv("LEASEMQ_CONFORMANCE") != "1" {
		t.Skip("run .ci/jms, or set LEASEMQ_CONFORMANCE=1")
	}
}

// startBroker starts a broker that serves every protocol. The OpenWire address is in Listeners["openwire"].
func startBroker(t *testing.T, args ...string) *harness.Node {
	t.Helper()
	return harness.StartNode(t, append([]string{
		"--frontends", "sqs,stomp,mqtt,openwire", "--openwire-listen", "127.0.0.1:0", "--data", t.TempDir(),
	}, args...)...)
}

// javaProgram is a set of compiled Java classes and the libraries that they need.
type javaProgram struct {
	java      string // path of the Java launcher
	classpath string
}

// compile compiles Java source files from testdata against a set of libraries that is listed in .ci/jars.txt. The
// sources import javax.jms. If the set contains JMS 3, compile replaces that package name with jakarta.jms.
func compile(t *testing.T, set string, sources ...string) javaProgram {
	t.Helper()
	jars, err := filepath.Abs(filepath.Join("..", "..", ".cache", "jars", set))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(jars, "stamp")); err != nil {
		tier.Missing(t, "Java libraries are missing (.ci/jars %s downloads them): %v", set, err)
	}
	jms3, _ := filepath.Glob(filepath.Join(jars, "jakarta.jms-api-3*"))
	dir := t.TempDir()
	classpath := dir + string(os.PathListSeparator) + filepath.Join(jars, "*")
	args := []string{"-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC", "-proc:none", "-encoding", "UTF-8", "-cp", classpath, "-d", dir}
	for _, source := range sources {
		text, err := os.ReadFile(filepath.Join("testdata", source))
		if err != nil {
			t.Fatal(err)
		}
		if len(jms3) > 0 {
			text = []byte(strings.ReplaceAll(string(text), "javax.jms", "jakarta.jms"))
		}
		file := filepath.Join(dir, filepath.Base(source))
		if err := os.WriteFile(file, text, 0o600); err != nil {
			t.Fatal(err)
		}
		args = append(args, file)
	}
	if out, err := exec.CommandContext(t.Context(), harness.Program(t, "LEASEMQ_JAVAC", "javac"), args...).CombinedOutput(); err != nil {
		t.Fatalf("javac: %v\n%s", err, out)
	}
	return javaProgram{java: harness.Program(t, "LEASEMQ_JAVA", "java"), classpath: classpath}
}

// command returns a command that runs the program. The arguments are optional JVM flags, the main class and its
// arguments. The default JVM flags favor a fast start, so a benchmark must pass -XX:TieredStopAtLevel=4.
func (p javaProgram) command(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, p.java, slices.Concat([]string{
		"-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dfile.encoding=UTF-8", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
		"-cp", p.classpath,
	}, args)...)
}
