package command

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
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

// unknownOutcome ends the error of a change that was sent, but not acknowledged.
const unknownOutcome = "the outcome is unknown: the request may or may not have been applied"

// Client calls the admin API of a running broker. It never repeats a request that may have taken effect.
type Client struct {
	Address string // the value of --admin: one address, or a comma-separated list

	cmd         *cobra.Command // nil unless the client belongs to a command
	credentials credentials
	load        sync.Once // initializes http, header and loadErr before the first request
	http        *http.Client
	header      http.Header
	loadErr     error

	choosing sync.Mutex                // held while a node is chosen; guards lost
	chosen   atomic.Pointer[candidate] // the node in use; always nil with a single address
	lost     bool                      // the next request must choose again
}

// Redacted returns the address in use, or all of them before one is chosen. It omits credentials, even if an address
// is not a valid URL.
func (c *Client) Redacted() string {
	if node := c.chosen.Load(); node != nil {
		return redact(node.base)
	}
	entries := splitAddresses(c.Address)
	for i, entry := range entries {
		entries[i] = redact(entry)
	}
	return strings.Join(entries, ",")
}

func (c *Client) stderr() io.Writer {
	if c.cmd == nil {
		return io.Discard
	}
	return c.cmd.ErrOrStderr()
}

// ConnectionAnnotation marks the flags that all client commands share. Only "broker help connecting" lists them.
const ConnectionAnnotation = "connection"

// AddClient adds the --admin flag and the credential flags to cmd and its subcommands.
func AddClient(cmd *cobra.Command) *Client {
	c := &Client{cmd: cmd}
	base := os.Getenv("BROKER_ADMIN")
	if base == "" {
		base = adminDefault
	}
	flags := new(pflag.FlagSet)
	flags.StringVar(&c.Address, "admin", base,
		"`URL` of the broker's admin listener, or a comma-separated list of which the first that responds is used "+
			"(environment: BROKER_ADMIN)")
	flags.Lookup("admin").DefValue = c.Redacted() // keep credentials out of the default shown by --help
	c.credentials.addFlags(flags)
	flags.VisitAll(func(f *pflag.Flag) {
		f.Annotations = map[string][]string{ConnectionAnnotation: {}}
		cmd.PersistentFlags().AddFlag(f)
	})
	return c
}

// prepare checks the addresses and loads the credentials. Returned errors carry an exit code.
func (c *Client) prepare() error {
	if _, err := parseAddresses(c.Address); err != nil {
		return err
	}
	c.load.Do(func() { c.http, c.header, c.loadErr = c.credentials.load() })
	return Fail(ExitUsage, c.loadErr)
}

// Call performs an operation and decodes its response into out, unless out is nil. Returned errors carry an exit code.
func Call[In, Out any](ctx context.Context, c *Client, op adminapi.Operation[In, Out], in In, out *Out) error {
	var target any
	if out != nil {
		target = out
	}
	base, err := c.node(ctx, Needs{Primary: true})
	if err != nil {
		return err
	}
	return c.doAt(ctx, base, adminapi.Spec(op), in, target)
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
	base, err := c.node(ctx, Needs{Primary: true})
	if err != nil {
		return nil, err
	}
	return c.open(ctx, base, adminapi.Spec(op), nil)
}

// Undecoded makes an operation return its response as it is, including the fields that only a newer broker knows.
func Undecoded[In, Out any](op adminapi.Operation[In, Out]) adminapi.Operation[In, jsontext.Value] {
	return adminapi.Operation[In, jsontext.Value](op)
}

// JSONText is a request body that is sent unchanged, so that the broker's errors can refer to its lines.
type JSONText []byte

// doAt is the part of Call that does not depend on types. It sends the request to the node with the given base URL.
func (c *Client) doAt(ctx context.Context, base string, op adminapi.Spec, in, out any) error {
	res, err := c.open(ctx, base, op, in)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	b, err := io.ReadAll(io.LimitReader(res.Body, maxResponseBytes))
	if err != nil {
		return unreachable(ctx, base, err, isChange(op))
	}
	if out == nil {
		return nil
	}
	if err := json.Unmarshal(b, out); err != nil {
		return Failf(ExitCannotConnect, "no broker admin API at %s: %w", redact(base), err)
	}
	return nil
}

// isChange reports whether an operation can change anything. Some that cannot use POST too.
func isChange(op adminapi.Spec) bool {
	switch {
	case op.Method == http.MethodGet, op.Role == adminapi.RoleMonitor:
		return false
	case op.Audit == adminapi.AuditNever, op.Audit == adminapi.AuditRead:
		return false
	}
	return !strings.HasPrefix(op.ID, "preview") && op.ID != adminapi.VerifyCluster.ID
}

// open sends a request as doAt does, and returns a successful response with its body unread.
func (c *Client) open(ctx context.Context, base string, op adminapi.Spec, in any) (*http.Response, error) {
	req, err := c.newRequest(base, op, in)
	if err != nil {
		return nil, err
	}
	watched := ctx
	stop := func() {}
	if c.chosen.Load() != nil { // with a single address, there is no other node to turn to
		watched, stop = c.watch(ctx, base)
	}
	var sent atomic.Bool
	trace := &httptrace.ClientTrace{WroteHeaders: func() { sent.Store(true) }}
	res, err := c.http.Do(req.WithContext(httptrace.WithClientTrace(watched, trace)))
	if err != nil {
		stop()
		return nil, unreachable(ctx, base, err, isChange(op) && sent.Load())
	}
	res.Body = watchedBody{res.Body, stop}
	if res.StatusCode < 400 {
		return res, nil
	}
	defer res.Body.Close()
	b, err := io.ReadAll(io.LimitReader(res.Body, maxResponseBytes))
	if err != nil {
		return nil, unreachable(ctx, base, err, isChange(op))
	}
	return nil, responseError(base, op, res, b)
}

// newRequest returns the request of an operation, with the credentials.
func (c *Client) newRequest(base string, op adminapi.Spec, in any) (*http.Request, error) {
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
	req, err := http.NewRequest(op.Method, base+op.URL(), body)
	if err != nil {
		return nil, Fail(ExitUsage, err)
	}
	if req.URL.User == nil { // credentials in the URL take precedence
		req.Header = c.header.Clone()
	}
	if body != nil {
		req.Header.Set("Content-Type", contentType)
	}
	return req, nil
}

// connectionError marks the error of a request that got no complete response. Its text names the address.
type connectionError struct{ error }

func (e connectionError) Unwrap() error { return e.error }

// unreachable explains why a request got no complete response. If the request was a change that the node may have
// received, the error says that its outcome is unknown.
func unreachable(ctx context.Context, base string, err error, changeSent bool) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if inner := (*url.Error)(nil); errors.As(err, &inner) {
		err = inner.Err
	}
	address := redact(base)
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return connectionError{Failf(ExitCannotConnect,
			"cannot verify the certificate of %s: %w; check the host name and --ca", address, err)}
	}
	// crypto/tls does not export the error type for a TLS alert from the server, so match the error's text.
	if _, alert, _ := strings.Cut(err.Error(), "remote error: tls: "); strings.Contains(alert, "certificate") {
		return connectionError{Failf(ExitUnauthorized,
			"authentication failed at %s: %s; use --cert and --key with a certificate that the broker trusts",
			address, alert)}
	}
	// A TLS listener closes the connection when it receives plain text.
	closed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	switch {
	case closed && !strings.HasPrefix(base, "https://"):
		err = fmt.Errorf("%s closed the connection; if it is a TLS listener, use https:// in --admin", address)
	case changeSent:
		err = fmt.Errorf("no response from %s: %w", address, err)
	default:
		err = fmt.Errorf("no broker at %s: %w", address, err)
	}
	if changeSent {
		err = fmt.Errorf("%w; %s", err, unknownOutcome)
	}
	return connectionError{Fail(ExitCannotConnect, err)}
}

// responseError converts an HTTP error response to an error with an exit code. If the body is not in the admin API's
// error format, responseError assumes that --admin points to the wrong server, such as the SQS listener.
func responseError(base string, op adminapi.Spec, res *http.Response, body []byte) error {
	var e adminapi.ErrorResponse
	if err := json.Unmarshal(body, &e); err != nil || e.Error.Message == "" {
		code := ExitCannotConnect
		if res.StatusCode == http.StatusUnauthorized || res.StatusCode == http.StatusForbidden {
			code = ExitUnauthorized // a proxy in front of the broker may require authentication
		}
		proxyGaveUp := res.StatusCode == http.StatusBadGateway || res.StatusCode == http.StatusGatewayTimeout
		if proxyGaveUp && isChange(op) {
			return Failf(code, "%s returned %s; %s", redact(base), res.Status, unknownOutcome)
		}
		return Failf(code, "no broker admin API at %s: the server returned %s", redact(base), res.Status)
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
