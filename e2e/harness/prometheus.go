package harness

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest"
)

// StartPrometheus runs Prometheus with the example configuration, intervals of one second and the given alert rules, and
// returns its address. The targets are addresses, grouped by the value of their leasemq_cluster label.
func StartPrometheus(t *testing.T, rules []byte, targets map[string][]string) string {
	t.Helper()
	example, err := os.ReadFile("../../deploy/monitoring/prometheus.yaml")
	if err != nil {
		t.Fatal(err)
	}
	config, _, _ := strings.Cut(string(example), "static_configs:\n")
	config = strings.ReplaceAll(config, "15s", "1s") + "static_configs:\n"
	for name, addresses := range targets {
		for _, address := range addresses {
			config += fmt.Sprintf("      - { targets: [%q], labels: { leasemq_cluster: %s } }\n", address, name)
		}
	}
	dir := t.TempDir()
	file := filepath.Join(dir, "prometheus.yaml")
	err = errors.Join(
		os.WriteFile(file, []byte(config), 0o600),
		os.WriteFile(filepath.Join(dir, "alerts.yaml"), rules, 0o600),
	)
	if err != nil {
		t.Fatal(err)
	}
	address := clustertest.FreeAddresses(t, 1)[0]
	process := SpawnCommand(t, []string{
		Program(t, "LEASEMQ_PROMETHEUS", "prometheus"), "--config.file", file,
		"--storage.tsdb.path", filepath.Join(dir, "data"), "--web.listen-address", address,
	})
	err = Eventually(StartTimeout, func() (bool, error) {
		process.RequireAlive()
		status, _, _ := Get(t, "http://"+address+"/-/ready")
		return status == http.StatusOK, nil
	})
	if err != nil {
		t.Fatalf("wait for Prometheus: %v\n%s", err, process.Log)
	}
	return address
}
