package gossip

import (
	"context"
	"log/slog"
	"net"
	"strings"
)

// logWriter forwards memberlist's log output to slog.
type logWriter struct{ log *slog.Logger }

// Write logs one line.
func (w logWriter) Write(b []byte) (int, error) {
	level, text := parseLine(string(b))
	w.log.Log(context.Background(), level, text)
	return len(b), nil
}

// parseLine extracts the level and text from a line of the form "[LEVEL] memberlist: text". It lowers the severity by
// one level, so that an error becomes a warning. The errors that memberlist logs are caused by the network, and do not
// mean that this node has failed.
func parseLine(line string) (slog.Level, string) {
	line = strings.TrimSpace(line)
	level, text, ok := strings.Cut(line, "] ")
	if !ok {
		return slog.LevelInfo, line
	}
	text = strings.TrimPrefix(text, "memberlist: ")
	text = strings.Replace(text, undecryptable, "the sender does not use this node's cluster secret", 1)
	if strings.HasSuffix(text, net.ErrClosed.Error()) { // this node is shutting down
		return slog.LevelDebug, text
	}
	switch level {
	case "[ERR":
		return slog.LevelWarn, text
	case "[WARN":
		return slog.LevelInfo, text
	case "[INFO", "[DEBUG":
		return slog.LevelDebug, text
	}
	return slog.LevelInfo, line
}
