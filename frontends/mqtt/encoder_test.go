package mqtt

import (
	"slices"
	"testing"
)

func TestWrongPayloadFormatIsNotPassedOn(t *testing.T) {
	t.Parallel()
	address, _ := listenAndServe(t, "mqtt")
	c := dialText(t, address, "v=5 id=a clean")
	c.send("SUBSCRIBE 1 t")
	c.await("SUBACK")
	for payload, want := range map[string][]string{"ü": {"p=ü", "fmt"}, "\xff": {"p=\xff"}} {
		c.send("PUBLISH t fmt p=" + payload)
		if got := c.await("PUBLISH")[2:]; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
