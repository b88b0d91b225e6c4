package command

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// maxHealthBytes limits the size of a health check's response.
const maxHealthBytes = 64 << 10

// CheckHealth runs a health check, without a password or token. If the check fails, the error includes the
// node's reasons. Configuration that is not in effect causes only a warning.
func (c *Client) CheckHealth(ctx context.Context,
	check adminapi.Operation[adminapi.None, adminapi.Raw], warnings io.Writer,
) error {
	endpoint, err := c.endpoint(adminapi.Spec(With(check, "verbose", "true")).URL())
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, check.Method, endpoint, nil)
	if err != nil {
		return Fail(ExitUsage, err)
	}
	config, err := c.credentials.withEnvironment().tlsConfig()
	if err != nil {
		return Fail(ExitUsage, err)
	}
	// This transport ignores HTTP_PROXY, which container engines often set in every container.
	res, err := (&http.Transport{TLSClientConfig: config, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return fmt.Errorf("no response from %s: %w", c.Redacted(), err)
	}
	defer res.Body.Close()
	body, _ := io.ReadAll(io.LimitReader(res.Body, maxHealthBytes)) // the status alone is enough to report
	var reasons strings.Builder
	for line := range strings.Lines(strings.TrimSuffix(string(body), "failed\n")) {
		if problem, ok := strings.CutPrefix(line, "[+] configuration: needs attention: "); ok {
			PrintEscaped(warnings, "warning: the configuration needs attention: %s\n", strings.TrimSpace(problem))
		} else if !strings.HasPrefix(line, "[+] ") {
			reasons.WriteString(line)
		}
	}
	if res.StatusCode == http.StatusOK {
		return nil
	}
	return fmt.Errorf("%s returned %s: %s", check.Path, res.Status, strings.TrimSpace(reasons.String()))
}
