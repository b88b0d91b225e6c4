package configs_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
)

func TestRemovedSettingsNameALineThatLoads(t *testing.T) {
	values := strings.NewReplacer("DIR", "data", "NAME", "a", "NUMBER", "2", "URL", "postgres://db/mq",
		"FILE", write(t, "url", "postgres://db/mq"))
	for _, old := range []string{
		"node: {data: data}", "node: {memory: true}", "cluster: {node: a}", "cluster: {shards: 2}",
		"cluster: {postgres: 'postgres://db/mq'}", "cluster: {mysql_file: url}", "mqtt: {session_messages: 5000}",
	} {
		err := wantLoadError(t, configs.Sources{File: write(t, "old.yaml", old)}, `write "`)
		line := regexp.MustCompile(`write "(.*)"`).FindStringSubmatch(err.Error())[1]
		load(t, configs.Sources{File: write(t, "new.yaml", values.Replace(line))})
	}
}

func TestTokenWithoutARoleNamesTheLine(t *testing.T) {
	wantCheckError(t, func(c *configs.Config) {
		c.Admin.Tokens = []configs.AdminToken{{Name: "ci", Secret: "a-secret-that-is-long-enough-for-a-token"}}
	}, "add the line 'role: monitor'")
}
