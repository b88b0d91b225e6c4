package jms

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// activeMQExamples copies the example configurations of Debian's package, and returns the directory.
func activeMQExamples(t *testing.T) string {
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("/usr/share/doc/activemq/examples/conf")); err != nil {
		tier.Missing(t, "ActiveMQ's examples are missing (.ci/servers activemq installs them): %v", err)
	}
	const noConsole = `<beans xmlns="http://www.springframework.org/schema/beans" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
		xsi:schemaLocation="http://www.springframework.org/schema/beans http://www.springframework.org/schema/beans/spring-beans.xsd"/>`
	for _, name := range []string{"jetty.xml", "jetty-demo.xml"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(noConsole), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("ACTIVEMQ_ENCRYPTION_PASSWORD", "activemq")
	return dir
}

// convertFile converts and checks an activemq.xml file, and returns the path of the result.
func convertFile(t *testing.T, file string) string {
	config := filepath.Join(t.TempDir(), "broker.yaml")
	for _, args := range [][]string{{"config", "convert", "--from", "activemq", file, "--out", filepath.Dir(config)}, {"config", "check", config}} {
		if out, err := exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable), args...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	return config
}

func TestActiveMQExamplesConvert(t *testing.T) {
	conformanceOnly(t)
	files, _ := filepath.Glob(filepath.Join(activeMQExamples(t), "activemq*.xml"))
	if len(files) == 0 {
		t.Fatal("found no examples")
	}
	for _, file := range files {
		convertFile(t, file)
	}
}

// TestConversionBehavesLikeActiveMQ runs JMS programs on ActiveMQ with one of its example files, and on LeaseMQ with the
// converted file. It leaves out the programs that the differences page lists as different, unless a setting removes the difference.
func TestConversionBehavesLikeActiveMQ(t *testing.T) {
	conformanceOnly(t)
	dir, different := activeMQExamples(t), documentedPrograms(t)
	delete(different, "expired")
	delete(different, "non-persistent-poison")
	java := compile(t, "xbean", "Converted.java", "Differential.java", "Interpreter.java", "Fields.java")
	for _, example := range []struct {
		name, deadLetters string
		extra             []*program
	}{
		{"throughput", "ActiveMQ.DLQ", nil},
		{"static-network-broker1", "DLQ.@q", nil},
		{"security", "ActiveMQ.DLQ", permissionPrograms()},
	} {
		t.Run(example.name, func(t *testing.T) {
			file, ports := filepath.Join(dir, "activemq-"+example.name+".xml"), filepath.Join(t.TempDir(), "ports.json")
			n := harness.SpawnWithPrefix(t, nil, "--config", convertFile(t, file), "--ports-file", ports,
				"--openwire-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0")
			n.AwaitListeners(ports)
			programs := example.extra
			for _, p := range fixedPrograms(t) {
				// Without schedulerSupport, ActiveMQ ignores delays.
				if different[p.name] != "" || slices.ContainsFunc(p.steps, func(s string) bool { return strings.Contains(s, "AMQ_SCHEDULED") }) {
					continue
				}
				for i, step := range p.steps {
					p.steps[i] = strings.ReplaceAll(step, "ActiveMQ.DLQ", example.deadLetters)
				}
				programs = append(programs, p)
			}
			runProgramsWith(t, java, programs, "Converted", brokerURL(n)+"?jms.userName=system&jms.password=manager", file)
			n.RequireAlive()
			for _, p := range programs {
				if len(p.leaseMQ) != len(p.steps) || p.leaseMQ[0].result != "ok" {
					t.Fatalf("%s did not run: %v", p.name, p.leaseMQ)
				}
				if ours, theirs := p.observed(p.leaseMQ), p.observed(p.activeMQ); ours != theirs {
					t.Errorf("%s:\n  ActiveMQ: %s\n  LeaseMQ:  %s", p.name, theirs, ours)
				}
			}
			t.Logf("compared %d programs", len(programs))
		})
	}
}

// permissionPrograms lets the users of activemq-security.xml use destinations, before and after its administrator creates them.
func permissionPrograms() (programs []*program) {
	for _, user := range []string{"user", "guest"} {
		for _, kind := range []string{"queue://", "topic://"} {
			for _, name := range []string{"USERS", "USERS.@a", "USERSX.@a", "GUEST.@a.b", "TEST.Q", "TEST.Q.@a"} {
				if name == "TEST.Q" && user == "user" {
					continue // only one program may create it
				}
				target := kind + name
				programs = append(programs, &program{name: fmt.Sprint("permission", len(programs)), steps: []string{
					"connect k", "session s k auto", "? connect wrong password=wrong user=" + user,
					"connect k2 password=password user=" + user, "session t k2 auto",
					"? send m1 t " + target, "send m2 s " + target, "? send m3 t " + target, "? consume c t " + target,
					"temporary reply s queue", "? send m4 t reply",
				}})
			}
		}
	}
	return programs
}
