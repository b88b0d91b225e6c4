package deploy

import (
	"crypto/rand"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/e2e/harness"
)

func TestCompose(t *testing.T) {
	im := buildImage(t)
	for _, tc := range []struct {
		file, database string
		count          int
	}{{"compose.yaml", "", 1}, {"cluster.yaml", "", 3}, {"database.yaml", "mysql", 2}, {"database.yaml", "postgres", 2}} {
		t.Run(strings.TrimSpace(tc.file+" "+tc.database), func(t *testing.T) {
			path, network := "deploy/compose/"+tc.file, harness.NewLAN(t, containerPrefix, tc.count)
			if exec.CommandContext(t.Context(), "docker-compose", "--env-file", "/dev/null", "-f", root+"/"+path, "config").Run() == nil {
				t.Error("the file is accepted without passwords")
			}
			app := client{ports: defaultPorts(), password: rand.Text(), secretKey: rand.Text()}
			t.Setenv("LEASEMQ_APP_PASSWORD", app.password)
			t.Setenv("LEASEMQ_SQS_SECRET_KEY", app.secretKey)
			t.Setenv("LEASEMQ_ADMIN_PASSWORD", rand.Text())
			t.Setenv("LEASEMQ_ADMIN_TOKEN", rand.Text())
			t.Setenv("LEASEMQ_CLUSTER_SECRET", rand.Text())
			if tc.database != "" {
				t.Setenv("LEASEMQ_DATABASE_URL", startDatabase(t, tc.database))
			}
			var project struct {
				Services map[string]struct {
					Command     []string
					Environment map[string]string
					// Compose 1 prints ports and volumes as strings, and later versions print them as objects.
					Ports, Volumes []any
				}
			}
			noError(t, yaml.Unmarshal([]byte(toolOutput(t, "docker-compose", "-f", path, "config")), &project))
			if len(project.Services) != tc.count {
				t.Fatalf("%d services, want %d", len(project.Services), tc.count)
			}

			var containers []*container
			var hosts string
			for i, name := range slices.Sorted(maps.Keys(project.Services)) {
				service, c := project.Services[name], im.newContainer(t, network, i)
				maps.Copy(c.env, service.Environment)
				c.command = append(c.command, service.Command...)
				containers, hosts = append(containers, c), hosts+c.address+" "+name+"\n"
				for _, port := range service.Ports {
					if !strings.Contains(fmt.Sprint(port), "127.0.0.1") {
						t.Errorf("%s publishes %v on all interfaces", name, port)
					}
				}
				expectText(t, fmt.Sprint(service.Volumes), "deploy/compose/config", ":/etc/leasemq")
				toolOutput(t, "cp", "-r", "deploy/compose/config", c.rootfs+"/etc/leasemq")
				if !strings.Contains(fmt.Sprint(service.Volumes), ":/data") {
					t.Errorf("%s has no volume at /data: %v", name, service.Volumes)
				}
			}
			checkDeployment(t, containers, hosts, app)
		})
	}
}
