package command

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/configs"
)

func TestEveryQueueSettingHasAFlag(t *testing.T) {
	samples := map[string]string{
		"bool": "true", "integer": "3", "number": "1.5", "duration": "7d", "size": "4GiB", "string": "x", "list": "x,y", "map": "k=v",
		"shards": "0,2",
	}
	for _, f := range configs.QueueFields() {
		text := samples[f.Kind]
		if f.OneOf != nil {
			text = f.OneOf[0]
		} else if f.Key == "delivery_rate" {
			text = "5/s"
		}
		want := strings.Replace(text, "k=v", "{k: v}", 1)
		name := strings.NewReplacer(".", "-", "_", "-").Replace(f.Key)
		cmd := new(cobra.Command)
		got := AddQueueFlags(cmd)
		if cmd.Flag(name).Usage == "" {
			t.Errorf("queueFlagHelp lacks %s", f.Key)
		}
		if err := cmd.ParseFlags([]string{"--" + name + "=" + text}); err != nil {
			t.Fatal(err)
		}
		if len(got) != 1 || f.Format(got[f.Key]) != want {
			t.Errorf("--%s=%s gives %v, want only %s = %s", name, text, got, f.Key, want)
		}
	}
}
