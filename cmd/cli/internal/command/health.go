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
// node's reasons. Configuration that is not in effect causes only a warning. Of a list of addresses, it checks the
// first that responds, whether or not that node is healthy.
func (c *Client) CheckHealth(ctx context.Context,
	check adminapi.Operation[adminapi.None, adminapi.Raw], warnings io.Writer,
) error {
	config, err := c.credentials.withEnvironment().tlsConfig()
	if err != nil {
		return Fail(ExitUsage, err)
	}
	// This transport ignores HTTP_PROXY, which container engines often set in every container.
	transport := &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}
	unchosen := c.chosen.Load() == nil
	base, err := c.nodeFrom(ctx, func(ctx context.Context, node candidate, report func(candidate)) {
		res, err := requestHealth(ctx, transport, node.base, check)
		if err == nil {
			_ = res.Body.Close()
		}
		node.err = Fail(ExitError, err)
		node.final = true
		report(node)
	})
	if HasExitCode(err, ExitCannotConnect) {
		return Fail(ExitError, err) // container engines accept only 0 and 1
	} else if err != nil {
		return err
	}
	if unchosen {
		c.nameNode()
	}
	res, err := requestHealth(ctx, transport, base, check)
	if err != nil {
		return err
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

func requestHealth(ctx context.Context,
	transport http.RoundTripper, base string, check adminapi.Operation[adminapi.None, adminapi.Raw],
) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, check.Method, base+adminapi.Spec(With(check, "verbose", "true")).URL(), nil)
	if err != nil {
		return nil, Fail(ExitUsage, err)
	}
	res, err := transport.RoundTrip(req)
	if err != nil {
		return nil, fmt.Errorf("no response from %s: %w", redact(base), err)
	}
	return res, nil
}
