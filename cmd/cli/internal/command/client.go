package command

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"io"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strings"
	"sync"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/localtoken"
)

// adminDefault is the admin URL of a broker with default settings.
const adminDefault = "http://127.0.0.1:9325"

// maxResponseBytes limits the size of a response body. It has room for the largest message with JSON's escapes.
const maxResponseBytes = 2 * adminapi.MaxImportBytes

// ErrStandby reports that --admin points to a broker that waits for a shared data directory.
var ErrStandby = errors.New("this broker is a standby that waits for the lock of the shared data directory; " +
	"point --admin to the primary")

// Client calls the admin API of a running broker.
type Client struct {
	Address string // the value of --admin

	credentials credentials
	load        sync.Once // initializes http, header and loadErr before the first request
	http        *http.Client
	header      http.Header
	loadErr     error
}

// IsSTOMP reports whether address is a stomp:// URL.
func IsSTOMP(address string) bool { return strings.HasPrefix(strings.ToLower(address), "stomp://") }

var urlCredentials = regexp.MustCompile(`(?s)^([\w+]+://)?.*@`)

// Redacted returns the address without credentials, even if it is not a valid URL.
func (c *Client) Redacted() string {
	return urlCredentials.ReplaceAllString(c.Address, "$1")
}

// ConnectionAnnotation marks the flags that all client commands share. Only "broker help connecting" lists them.
const ConnectionAnnotation = "connection"

// AddClient adds the --admin flag and the credential flags to cmd and its subcommands.
func AddClient(cmd *cobra.Command) *Client {
	c := &Client{}
	base := os.Getenv("BROKER_ADMIN")
	if base == "" {
		base = adminDefault
	}
	flags := new(pflag.FlagSet)
	flags.StringVar(&c.Address, "admin", base,
		"`URL` of the broker's admin listener (environment: BROKER_ADMIN)")
	flags.Lookup("admin").DefValue = c.Redacted() // keep credentials out of the default shown by --help
	c.credentials.addFlags(flags)
	flags.VisitAll(func(f *pflag.Flag) {
		f.Annotations = map[string][]string{ConnectionAnnotation: {}}
		cmd.PersistentFlags().AddFlag(f)
	})
	return c
}

// endpoint returns the URL of a path on the admin listener. Returned errors carry an exit code.
func (c *Client) endpoint(path string) (string, error) {
	if IsSTOMP(c.Address) {
		return "", Failf(ExitUsage,
			"only pub, receive and topic pub accept a stomp:// address; set --admin to a URL such as %s", adminDefault)
	}
	base := c.Address
	if !strings.Contains(base, "://") {
		base = "http://" + base
	}
	u, err := url.Parse(base)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	if !isHTTP || u.Host == "" {
		return "", Failf(ExitUsage, "--admin %q is not a URL such as %s", c.Redacted(), adminDefault)
	}
	return strings.TrimSuffix(base, "/") + path, nil
}

// Call performs an operation and decodes its response into out, unless out is nil. Returned errors carry an exit code.
func Call[In, Out any](ctx context.Context, c *Client, op adminapi.Operation[In, Out], in In, out *Out) error {
	var target any
	if out != nil {
		target = out
	}
	return c.do(ctx, adminapi.Spec(op), in, target)
}

// At fills the first remaining wildcard in the path of an operation.
func At[In, Out any](op adminapi.Operation[In, Out], value string) adminapi.Operation[In, Out] {
	return adminapi.Operation[In, Out](adminapi.Spec(op).At(value))
}

// With sets a query parameter of an operation.
func With[In, Out any](op adminapi.Operation[In, Out], name, value string) adminapi.Operation[In, Out] {
	return WithQuery(op, url.Values{name: {value}})
}

// WithQuery sets several query parameters of an operation.
func WithQuery[In, Out any](op adminapi.Operation[In, Out], query url.Values) adminapi.Operation[In, Out] {
	return adminapi.Operation[In, Out](adminapi.Spec(op).WithQuery(query))
}

// OpenStream starts an operation, and returns a successful response with its body unread.
func OpenStream[Out any](
	ctx context.Context, c *Client, op adminapi.Operation[adminapi.None, Out],
) (*http.Response, error) {
	return c.open(ctx, adminapi.Spec(op), nil)
}

// Undecoded makes an operation return its response as it is, including the fields that only a newer broker knows.
func Undecoded[In, Out any](op adminapi.Operation[In, Out]) adminapi.Operation[In, jsontext.Value] {
	return adminapi.Operation[In, jsontext.Value](op)
}

// JSONText is a request body that is sent unchanged, so that the broker's errors can refer to its lines.
type JSONText []byte

// do is the part of Call that does not depend on types. Commands use Call.
func (c *Client) do(ctx context.Context, op adminapi.Spec, in, out any) error {
	res, err := c.open(ctx, op, in)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	b, err := io.ReadAll(io.LimitReader(res.Body, maxResponseBytes))
	if err != nil {
		return c.unreachable(ctx, err)
	}
	if out == nil {
		return nil
	}
	if err := json.Unmarshal(b, out); err != nil {
		return Failf(ExitCannotConnect, "no broker admin API at %s: %w", c.Redacted(), err)
	}
	return nil
}

// open sends a request as do does, and returns a successful response with its body unread.
func (c *Client) open(ctx context.Context, op adminapi.Spec, in any) (*http.Response, error) {
	endpoint, err := c.endpoint(op.URL())
	if err != nil {
		return nil, err
	}
	var body io.Reader
	contentType := "application/json"
	switch in := in.(type) {
	case nil, adminapi.None:
	case adminapi.Lines:
		body = bytes.NewReader(in)
		contentType = adminapi.LinesContentType
	case JSONText:
		body = bytes.NewReader(in)
	default:
		b, err := json.Marshal(in)
		if err != nil {
			return nil, Failf(ExitUsage, "encode request: %w", err)
		}
		body = bytes.NewReader(b)
	}
	req, err := http.NewRequestWithContext(ctx, op.Method, endpoint, body)
	if err != nil {
		return nil, Fail(ExitUsage, err)
	}
	c.load.Do(func() { c.http, c.header, c.loadErr = c.credentials.load() })
	if c.loadErr != nil {
		return nil, Fail(ExitUsage, c.loadErr)
	}
	if req.URL.User == nil { // credentials in the URL take precedence
		req.Header = c.header.Clone()
	}
	if body != nil {
		req.Header.Set("Content-Type", contentType)
	}
	res, err := c.http.Do(req)
	if err != nil {
		return nil, c.unreachable(ctx, err)
	}
	if res.StatusCode < 400 {
		return res, nil
	}
	defer res.Body.Close()
	b, err := io.ReadAll(io.LimitReader(res.Body, maxResponseBytes))
	if err != nil {
		return nil, c.unreachable(ctx, err)
	}
	return nil, c.responseError(res, b)
}

func (c *Client) unreachable(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if inner := (*url.Error)(nil); errors.As(err, &inner) {
		err = inner.Err
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return Failf(ExitCannotConnect, "cannot verify the certificate of %s: %w; check the host name and --ca",
			c.Redacted(), err)
	}
	// crypto/tls does not export the error type for a TLS alert from the server, so match the error's text.
	if _, alert, _ := strings.Cut(err.Error(), "remote error: tls: "); strings.Contains(alert, "certificate") {
		return Failf(ExitUnauthorized,
			"authentication failed at %s: %s; use --cert and --key with a certificate that the broker trusts",
			c.Redacted(), alert)
	}
	// A TLS listener closes the connection when it receives plain text.
	closed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	if closed && !IsSTOMP(c.Address) && !strings.HasPrefix(c.Address, "https://") {
		return Failf(ExitCannotConnect,
			"%s closed the connection; if it is a TLS listener, use https:// in --admin", c.Redacted())
	}
	return Failf(ExitCannotConnect, "no broker at %s: %w", c.Redacted(), err)
}

// responseError converts an HTTP error response to an error with an exit code. If the body is not in the admin API's
// error format, responseError assumes that --admin points to the wrong server, such as the SQS listener.
func (c *Client) responseError(res *http.Response, body []byte) error {
	var e adminapi.ErrorResponse
	if err := json.Unmarshal(body, &e); err != nil || e.Error.Message == "" {
		code := ExitCannotConnect
		if res.StatusCode == http.StatusUnauthorized || res.StatusCode == http.StatusForbidden {
			code = ExitUnauthorized // a proxy in front of the broker may require authentication
		}
		return Failf(code, "no broker admin API at %s: the server returned %s", c.Redacted(), res.Status)
	}
	if res.StatusCode == http.StatusUnauthorized && res.Request.Header.Get("Authorization") == "" {
		e.Error.Message += "; " + credentialsHint
		if path := localtoken.Path(res); path != "" {
			e.Error.Message += "; or run the command as the broker's system user, who can read " + path
		}
	}
	switch e.Error.Code {
	case adminapi.CodeStandby:
		return Fail(ExitNotPrimary, ErrStandby)
	case "would_discard", "history_incomplete":
		return Fail(ExitConflict, UnconfirmedError(e.Error.Message))
	case "would_reorder":
		e.Error.Message += "; name the new queue with --to, or accept this order with --allow-reorder"
	case "missing_group":
		e.Error.Message += " on a FIFO queue; use --group"
	case "definition_exists":
		e.Error.Message += "; use --replace to change its password or secret"
	case "queue_full":
		e.Error.Message += "; see 'broker queue explain NAME', or raise the queue's limit with 'broker queue set'"
	case "missing_dedup_id":
		e.Error.Message += " on this FIFO queue; use --dedup-id, or run 'broker queue set NAME --content-dedup'"
	}
	return Failf(exitCodeOf(res.StatusCode, e.Error.Code), "%s", e.Error.Message)
}

// exitCodeOf maps an API error to an exit code.
func exitCodeOf(status int, code string) int {
	switch {
	case code == "not_primary":
		return ExitNotPrimary
	case code == "timed_out":
		return ExitTimeout
	}
	switch status {
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		return ExitUsage
	case http.StatusNotFound:
		return ExitNotFound
	case http.StatusUnauthorized, http.StatusForbidden:
		return ExitUnauthorized
	case http.StatusConflict:
		return ExitConflict
	}
	return ExitError
}
