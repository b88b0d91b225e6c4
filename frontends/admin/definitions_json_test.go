package admin

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func FuzzDefinitionsFileErrorsHaveALine(f *testing.F) {
	for _, seed := range []string{"", "[", `{"queues":[{"settings":{"delay":1}}]}`, `{"quotas":[{"retained_size":{}}]}`, `{"version":1}x`} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var file adminapi.DefinitionsFile
		if err := jsonFile(b).decode(&file); err != nil {
			if !strings.HasPrefix(err.Error(), "line ") {
				t.Errorf("the error has no line: %v", err)
			}
			return
		}
		for _, p := range file.Policies {
			policyOp(p) // must not panic
		}
	})
}
