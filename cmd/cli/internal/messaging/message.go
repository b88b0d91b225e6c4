package messaging

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/textfile"
)

// Limits of the "broker pub" and "broker receive" commands.
const (
	pubBatch     = 100
	pubBatchSize = 4 << 20 // total body bytes per request
	receiveBatch = 10
	receivePoll  = 20 * time.Second // longest wait that the API allows in one receive
	maxKeep      = 1000             // maximum number of messages that "receive --keep" leases at once
)

// messageFlags holds the flags that describe a message.
type messageFlags struct {
	attributes []string
	message    adminapi.NewMessage
	priority   int
	ttl        time.Duration
}

// pubFlags holds the flags of "broker pub" and "broker topic pub".
type pubFlags struct {
	messageFlags
	lines bool
	delay time.Duration
	at    string
	due   time.Time // the value of at; zero without that flag
}

// NewPubCommand returns the command "broker pub".
func NewPubCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "pub QUEUE [BODY|-]",
		Short: "Send a message to a queue",
		Long: "Without BODY, or with -, reads the body from standard input, including any trailing newline.\n" +
			"Prints the message IDs, except over STOMP, whose receipts do not include them." + stompHelp,
		Example: "  broker pub orders hello\n  broker pub /topic/orders.eu hello --admin stomp://localhost",
		Args:    cobra.MatchAll(cobra.RangeArgs(1, 2), noAddressArgument),
	}
	c := command.AddClient(cmd)
	out := command.AddOutput(cmd, std.Out, "name")
	overSTOMP := &stompPublisher{client: c}
	addPub(cmd, std, overSTOMP, func(ctx context.Context, queue string, batch []adminapi.NewMessage) error {
		if command.IsSTOMP(c.Address) {
			return overSTOMP.publish(ctx, out, queueDestination(queue), batch, false)
		}
		return publish(ctx, c, out, std.Err, queue, batch)
	})
	return cmd
}

// addPub turns cmd into a publishing command and adds the flags that describe a message.
//
// When the command runs, it calls send with each batch of messages. The "to" argument of send is the destination queue
// or topic, taken from the command's first argument.
func addPub(
	cmd *cobra.Command, std command.Streams, overSTOMP *stompPublisher,
	send func(ctx context.Context, to string, batch []adminapi.NewMessage) error,
) {
	var p pubFlags
	f := cmd.Flags()
	f.BoolVar(&p.lines, "lines", false, "send each line of standard input as a message")
	p.addTo(cmd)
	f.StringVar(&p.message.DedupID, "dedup-id", "", "deduplication ID")
	command.AddDuration(cmd, &p.delay, "delay", "delivery delay (default: the queue's delay)")
	f.StringVar(&p.at, "at", "", "deliver at this `TIME`, such as 2030-01-31T09:00:00+01:00")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if err := p.prepare(cmd); err != nil {
			return err
		}
		if err := p.prepareDelay(cmd); err != nil {
			return err
		}
		defer func() { overSTOMP.conn.close(cmd.Context()) }()
		send := func(batch []adminapi.NewMessage) error {
			p.delayUntilDue(batch)
			return send(cmd.Context(), args[0], batch)
		}
		fromInput := len(args) < 2 || args[1] == "-"
		switch {
		case p.lines && !fromInput:
			return command.Failf(command.ExitUsage,
				"--lines reads standard input and cannot be combined with a BODY argument")
		case p.lines && p.message.DedupID != "":
			return command.Failf(command.ExitUsage,
				"--lines cannot be combined with --dedup-id: every line after the first would be a duplicate")
		case p.lines:
			return p.sendLines(textfile.Decode(std.In), send)
		}
		body, err := readBody(std, args[1:])
		if err != nil {
			return err
		}
		return send([]adminapi.NewMessage{p.with(body)})
	})
}

// prepareDelay applies --delay, or checks --at.
func (p *pubFlags) prepareDelay(cmd *cobra.Command) (err error) {
	if cmd.Flags().Changed("delay") {
		p.message.Delay = new(adminapi.Duration(p.delay))
	}
	if !cmd.Flags().Changed("at") {
		return nil
	}
	p.due, err = configs.ParseTime(p.at)
	switch {
	case p.message.Delay != nil:
		return command.Failf(command.ExitUsage, "--at cannot be combined with --delay")
	case err != nil:
		return command.Failf(command.ExitUsage, "invalid --at %q: %w", p.at, err)
	case time.Until(p.due) < 0:
		return command.Failf(command.ExitUsage, "--at %s is in the past", p.at)
	case time.Until(p.due) > settings.MaxDelay:
		return command.Failf(command.ExitUsage, "--at %s is more than 365 days from now", p.at)
	}
	return nil
}

// delayUntilDue applies --at to a batch that is about to be sent. Reading the input may have taken any time.
func (p *pubFlags) delayUntilDue(batch []adminapi.NewMessage) {
	if p.due.IsZero() {
		return
	}
	delay := adminapi.Duration(max(0, time.Until(p.due)))
	for i := range batch {
		batch[i].Delay = &delay
	}
}

// readBody returns the only argument. If that is absent or "-", it returns standard input.
func readBody(std command.Streams, args []string) ([]byte, error) {
	if len(args) > 0 && args[0] != "-" {
		return []byte(args[0]), nil
	}
	if command.IsTerminal(std.In) {
		fmt.Fprintln(std.Err, "reading the body from the terminal; end with Ctrl-D")
	}
	return io.ReadAll(io.LimitReader(std.In, core.MaxBodyBytes+1))
}

func (p *messageFlags) addTo(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringArrayVar(&p.attributes, "attribute", nil, "message attribute as `NAME=VALUE`; repeatable; write \\, for a comma before another NAME=")
	f.StringVar(&p.message.Group, "group", "", "message group")
	f.StringVar(&p.message.ContentType, "content-type", "", "MIME type of the body")
	f.IntVar(&p.priority, "priority", 4, "0 to 9, for priority queues")
	command.AddDuration(cmd, &p.ttl, "ttl", "time until the message expires (default: the queue's retention)")
}

// prepare builds the message template from the flags.
func (p *messageFlags) prepare(cmd *cobra.Command) error {
	pairs, err := command.ParsePairs("--attribute", p.attributes)
	if err != nil {
		return err
	}
	for _, name := range command.SortedKeys(pairs) {
		attribute := adminapi.Attribute{Name: name, Type: "String", Value: pairs[name]}
		p.message.Attributes = append(p.message.Attributes, attribute)
	}
	if cmd.Flags().Changed("priority") {
		p.message.Priority = &p.priority
	}
	p.message.TTL = adminapi.Duration(p.ttl)
	return nil
}

func (p *messageFlags) with(body []byte) adminapi.NewMessage {
	m := p.message
	if len(body) > pubBatchSize/2 {
		m.BodyBase64 = body // as text, JSON's escapes could make the request too large
	} else {
		m.Body, m.BodyBase64 = textOrBinary(body)
	}
	return m
}

// sendLines sends each line of r as a message, in batches. A failure does not undo earlier batches.
func (p *pubFlags) sendLines(r io.Reader, send func([]adminapi.NewMessage) error) error {
	scanner := bufio.NewScanner(r)
	scanner.Split(textfile.ScanLines())
	scanner.Buffer(nil, core.MaxBodyBytes+len("\r\n"))
	var batch []adminapi.NewMessage
	size := 0
	for scanner.Scan() {
		line := bytes.Clone(bytes.TrimPrefix(scanner.Bytes(), []byte(textfile.BOM))) // as in concatenated files
		// A body may contain NUL, but one at either end is half of a character or line end in UTF-16.
		if len(bytes.Trim(line, "\x00")) < len(line) {
			return command.Failf(command.ExitUsage, "standard input %v", textfile.ErrNUL)
		}
		if len(batch) > 0 && (len(batch) == pubBatch || size+len(line) > pubBatchSize) {
			if err := send(batch); err != nil {
				return err
			}
			batch = nil
			size = 0
		}
		batch = append(batch, p.with(line))
		size = size + len(line)
	}
	if err := scanner.Err(); err != nil || len(batch) == 0 {
		return err
	}
	return send(batch)
}

func publish(
	ctx context.Context, c *command.Client, out *command.Output, stderr io.Writer, queue string,
	batch []adminapi.NewMessage,
) error {
	var res adminapi.PublishResponse
	req := adminapi.PublishRequest{Messages: batch}
	if err := command.Call(ctx, c, command.At(adminapi.SendMessages, queue), req, &res); err != nil {
		return err
	}
	command.Warn(stderr, res.Warnings...)
	t := command.Table{Header: []string{"ID", "SEQUENCE", "DUPLICATE"}}
	var ids []string
	for _, m := range res.Messages {
		ids = append(ids, m.ID)
		t.Add(m.ID, fmt.Sprint(m.Sequence), fmt.Sprint(m.Duplicate))
		if m.Duplicate {
			command.PrintEscaped(stderr,
				"message %s: not stored again, because the queue has seen its deduplication ID before\n", m.ID)
		}
	}
	return out.Show(res.Messages, t, ids...)
}

// messageSource supplies messages to the "broker receive" command, through either the admin API or STOMP.
type messageSource interface {
	// receive returns the next messages, or none if the wait time elapses first. The limit argument caps their number.
	receive(ctx context.Context, limit int, wait time.Duration) ([]adminapi.Message, error)
	// ack deletes the first n messages returned by the latest call to receive.
	ack(ctx context.Context, n int) error
	// close releases all unacknowledged messages.
	close(ctx context.Context) error
}

const watchHint = "to watch a topic, use 'broker topic watch FILTER'"

// receiver holds the state of a running "broker receive" command.
type receiver struct {
	source messageSource
	out    *command.Output
	err    io.Writer
	count  int           // exit after this many messages; 0 means no limit
	wait   time.Duration // exit after this long without a message; 0 means no limit
	keep   bool
	batch  int      // most messages per receive
	pipe   *os.File // the output, if it is a pipe

	interrupted <-chan struct{}
}

// NewReceiveCommand returns the command "broker receive".
func NewReceiveCommand(std command.Streams) *cobra.Command {
	s := &receiver{err: std.Err, batch: receiveBatch}
	cmd := &cobra.Command{
		Use:   "receive QUEUE",
		Short: "Receive, print and delete messages",
		Long: "Waits for one message, prints its body on a line, and deletes it. Use --count or --all for more, and\n" +
			"'broker queue peek' to delete nothing. -o json and -o yaml include the metadata. Exits with 7 if --timeout\n" +
			"ends before --count is reached. On Linux, a message that is printed to a pipe is deleted only once the\n" +
			"other program has read it. During a failover, waits up to 30 seconds for the new primary." + stompHelp,
		Example: "  broker receive orders\n  broker receive orders --all --timeout 1s > orders.txt\n" +
			"  broker receive /queue/orders --admin stomp://localhost",
		Args: cobra.MatchAll(cobra.ExactArgs(1), noAddressArgument),
	}
	c := command.AddClient(cmd)
	s.out = command.AddOutput(cmd, std.Out, "table")
	f := cmd.Flags()
	f.IntVar(&s.count, "count", 1, "exit after this many messages")
	all := f.Bool("all", false, "receive until interrupted, or until --timeout is reached")
	command.AddDuration(cmd, &s.wait, "timeout", "exit when no message has arrived for this long")
	f.BoolVar(&s.keep, "keep", false,
		"release the messages on exit instead of deleting them; their receive counts increase")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		switch {
		case *all && f.Changed("count"):
			return command.Failf(command.ExitUsage, "--all cannot be combined with --count")
		case s.count < 1:
			return command.Failf(command.ExitUsage,
				"--count must be positive, got %d; use --all to receive every message", s.count)
		case s.wait < 0:
			return command.Failf(command.ExitUsage, "--timeout must not be negative")
		case *all:
			s.count = 0
		}
		if s.pipe = asPipe(std.Out); s.pipe != nil {
			// A message that is leased but never read would come closer to being dead-lettered.
			s.batch = 1
			signal.Ignore(syscall.SIGPIPE) // the command must live to release its messages
		}
		if s.keep && s.count > maxKeep {
			return command.Failf(command.ExitUsage, "--keep holds at most %d messages", maxKeep)
		}
		s.source = &adminSource{client: c, queue: args[0]}
		s.interrupted = cmd.Context().Done()
		if command.IsSTOMP(c.Address) {
			if strings.HasPrefix(args[0], "/topic/") {
				return command.Failf(command.ExitUsage, "%s", watchHint)
			}
			s.source = newSTOMPSource(c.Address, args[0], s.count, s.batch, s.keep)
		}
		err := s.run(cmd.Context())
		if command.HasExitCode(err, command.ExitNotFound) && strings.ContainsAny(args[0], "/+#*>") {
			return fmt.Errorf("%w; %s", err, watchHint)
		}
		return err
	})
	return cmd
}

func (s *receiver) run(ctx context.Context) (err error) {
	defer func() {
		// Release the messages even if the command was interrupted.
		err = errors.Join(err, s.retry(func() error { return s.source.close(context.WithoutCancel(ctx)) }))
	}()
	got := 0
	last := time.Now()
	for {
		limit := s.batch
		switch {
		case s.count > 0:
			limit = min(limit, s.count-got)
		case s.keep:
			limit = min(limit, maxKeep-got)
		}
		if limit <= 0 {
			return nil
		}
		wait := receivePoll
		if s.wait > 0 {
			wait = min(wait, max(0, s.wait-time.Since(last)))
		}
		var messages []adminapi.Message
		err := s.retry(func() (err error) {
			messages, err = s.source.receive(ctx, limit, wait)
			return err
		})
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		case len(messages) > 0:
			last = time.Now()
		case s.wait > 0 && time.Since(last) >= s.wait:
			if s.count > got {
				return command.Failf(command.ExitTimeout, "received %d of %d messages", got, s.count)
			}
			return nil
		}
		if err := s.deliver(context.WithoutCancel(ctx), messages); err != nil {
			return err
		}
		got += len(messages)
	}
}

// retry repeats an operation while the cluster has no primary. The operation must be safe to repeat, because a failed
// attempt may have taken effect. Receiving, deleting and releasing messages all qualify.
func (s *receiver) retry(operation func() error) error {
	err := operation()
	if command.HasExitCode(err, command.ExitNotPrimary) {
		command.PrintEscaped(s.err, "waiting for a primary: %v\n", err)
	}
	deadline := time.Now().Add(min(command.FailoverTimeout, cmp.Or(s.wait, command.FailoverTimeout)))
	for command.HasExitCode(err, command.ExitNotPrimary) && time.Now().Before(deadline) {
		select {
		case <-s.interrupted:
			return err
		case <-time.After(command.FailoverPoll):
			err = operation()
		}
	}
	return err
}

// deliver prints messages and only then deletes them. If printing fails, the remaining messages stay in the queue.
func (s *receiver) deliver(ctx context.Context, messages []adminapi.Message) (err error) {
	printed := 0
	for ; printed < len(messages); printed++ {
		err = s.print(messages[printed])
		if err == nil && s.pipe != nil && !s.keep {
			err = awaitRead(s.pipe, s.interrupted)
		}
		if err != nil {
			err = fmt.Errorf("%w; unread messages stay in the queue", err)
			break
		}
	}
	if s.keep || printed == 0 {
		return err
	}
	return errors.Join(err, s.retry(func() error { return s.source.ack(ctx, printed) }))
}

func (s *receiver) print(m adminapi.Message) error {
	if s.out.Format != "table" {
		return s.out.Stream(m, m.ID)
	}
	body := m.BodyBase64
	if body == nil {
		body = []byte(m.Body)
	}
	return s.out.Exact(string(body) + "\n")
}

// adminSource receives messages through the admin API.
type adminSource struct {
	client *command.Client
	queue  string
	held   []string // receipt handles of the messages to release when the source is closed, oldest first
	batch  []string // receipt handles of the messages returned by the latest call to receive
}

func (s *adminSource) receive(ctx context.Context, limit int, wait time.Duration) ([]adminapi.Message, error) {
	var list adminapi.MessageList
	req := adminapi.ReceiveRequest{Max: limit, Wait: adminapi.Duration(wait)}
	err := s.retryable(command.Call(ctx, s.client, command.At(adminapi.ReceiveMessages, s.queue), req, &list))
	s.batch = nil
	for _, m := range list.Messages {
		s.batch = append(s.batch, m.Receipt)
	}
	s.held = append(s.held, s.batch...)
	return list.Messages, err
}

// retryable gives err the exit code that makes the receiver retry, if another node of a list can take over.
func (s *adminSource) retryable(err error) error {
	if s.client.FailOver(err) {
		return command.Fail(command.ExitNotPrimary, err)
	}
	return err
}

func (s *adminSource) ack(ctx context.Context, n int) error {
	s.held = slices.DeleteFunc(s.held, func(receipt string) bool { return slices.Contains(s.batch[:n], receipt) })
	return s.settle(ctx, "delete", s.batch[:n])
}

// close releases the messages that were received but not deleted (s.held), which returns them to the queue. It sends
// one request per batch of messages. The newest batch goes first, so that the messages are redelivered in their
// original order.
func (s *adminSource) close(ctx context.Context) error {
	var errs []error
	for len(s.held) > 0 {
		from := max(0, len(s.held)-pubBatch)
		err := s.settle(ctx, "release", s.held[from:])
		if command.HasExitCode(err, command.ExitNotPrimary) {
			return err // the batch was not released, so leave it in s.held for the caller to retry
		}
		errs = append(errs, err)
		s.held = s.held[:from]
	}
	return errors.Join(errs...)
}

// settle deletes or releases the messages with the given receipt handles, depending on the action argument. It returns
// the first failure.
func (s *adminSource) settle(ctx context.Context, action string, receipts []string) error {
	var req adminapi.SettleRequest
	for _, receipt := range receipts {
		req.Settlements = append(req.Settlements, adminapi.Settlement{Receipt: receipt, Action: action})
	}
	var res adminapi.SettleResponse
	if err := command.Call(ctx, s.client, command.At(adminapi.SettleMessages, s.queue), req, &res); err != nil {
		return s.retryable(err)
	}
	for _, r := range res.Results {
		if r.Error != nil {
			return fmt.Errorf("%s a message: %s", action, r.Error.Message)
		}
	}
	return nil
}

// noAddressArgument rejects a STOMP address given in place of the queue name. The error omits the address, which may
// contain a password.
func noAddressArgument(_ *cobra.Command, args []string) error {
	if command.IsSTOMP(args[0]) {
		return errors.New("the first argument is the queue; pass the stomp:// address with --admin")
	}
	return nil
}

// asPipe returns the file of a stream that is a pipe, and otherwise nil.
func asPipe(stream any) *os.File {
	if f, ok := stream.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode()&os.ModeNamedPipe != 0 {
			return f
		}
	}
	return nil
}
