package messaging

import (
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// explainMatches says so if the filter of a completed task has matched nothing, and what its text may have missed. That is
// no error, because scripts delete the same things from many queues, or again and again.
func (m *taskStarter) explainMatches(task adminapi.Task) {
	if task.State != "completed" || !task.Filtered {
		return
	}
	matched := taken(task) + task.Skipped + task.Expired
	if matched == 0 {
		command.PrintEscaped(m.std.Err, "nothing was changed, because no message in %s matches\n", m.sourceText(task.Source))
	}
	explainTextLimits(m.std, m.filter, matched)
}

// explainTextLimits says which messages a filter's text may have missed, given that it has matched the given number.
func explainTextLimits(std command.Streams, f *adminapi.MessageFilter, matched int64) {
	if strings.ContainsFunc(f.Text, jsonMayEscape) {
		command.PrintEscaped(std.Err,
			"warning: --text misses bodies in which JSON has escaped this text; use --loose-text to match those too\n")
	}
	if matched == 0 && f.Text+f.LooseText != "" {
		command.PrintEscaped(std.Err,
			"the text is not looked for in attributes, or in bodies that are compressed or encoded in Base64, as Celery's are\n")
	}
}

// jsonMayEscape reports whether one of the common JSON encoders escapes r: Python's, PHP's, Go's, Gson or that of .NET.
func jsonMayEscape(r rune) bool { return r < ' ' || r > '~' || strings.ContainsRune("\"\\/<>&'=+`", r) }
