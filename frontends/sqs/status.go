package sqs

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"net"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/internal/textfile"
)

const (
	localStackPort    = 4566
	localStackEdition = "community"
	maxInitLogBytes   = 1 << 20
)

// health serves the status paths of ElasticMQ and LocalStack, which need no login. It reports whether it handled the
// request.
func (req *request) health() bool {
	reads := req.http.IsGet() || req.http.IsHead()
	if !reads || req.http.QueryArgs().Has("Action") {
		return false
	}
	switch status := req.status().(type) {
	case nil:
		return false
	case string:
		req.http.SetContentType("text/plain; charset=utf-8")
		req.response.b = append(req.response.b, status...)
	default:
		// Health checks search the text with grep, so it has the same spaces as LocalStack's. Encoding cannot fail.
		body, _ := json.Marshal(status, json.Deterministic(true),
			jsontext.SpaceAfterColon(true), jsontext.SpaceAfterComma(true), jsontext.AllowInvalidUTF8(true))
		req.http.SetContentType(contentWrapped)
		req.response.b = append(req.response.b, body...)
	}
	req.skipBody()
	return true
}

// status returns the text or JSON value for a status path, and nil for any other path.
func (req *request) status() any {
	s := req.server
	target := strings.TrimSuffix(string(req.http.Path()), "/")
	switch {
	case target == "/health":
		// ElasticMQ responds with text here, and older versions of LocalStack with JSON.
		if local, ok := req.http.LocalAddr().(*net.TCPAddr); ok && local.Port == localStackPort {
			return s.localStackHealth()
		}
		return "OK"
	case target == "/_localstack/health":
		return s.localStackHealth()
	case !s.host.Dev:
		return nil
	case target == "":
		h := &req.http.Request.Header
		if req.http.QueryArgs().Len() > 0 || h.ContentLength() > 0 || h.Peek("Authorization") != nil {
			return nil // an API request, such as ListBuckets of S3
		}
		return "OK"
	case target == "/_localstack/info":
		return map[string]any{
			"version": s.host.Version, "edition": localStackEdition, "is_license_activated": false,
			"server_time_utc": time.Now().UTC().Format("2006-01-02T15:04:05"),
		}
	case target == "/_localstack/init":
		return s.initStatus()
	case path.Dir(target) == "/_localstack/init":
		stage := strings.ToUpper(path.Base(target))
		status := s.initStatus()
		if completed, known := status.Completed[stage]; known {
			scripts := slices.DeleteFunc(status.Scripts, func(script initScript) bool { return script.Stage != stage })
			return map[string]any{"completed": completed, "scripts": scripts}
		}
	}
	return nil
}

func (s *server) localStackHealth() map[string]any {
	services := map[string]string{serviceSQS: "running"}
	if s.endpoint.SNS {
		services[serviceSNS] = "running"
	}
	if !s.host.Dev {
		return map[string]any{"services": services}
	}
	features := map[string]string{"initScripts": "initializing"}
	if s.initStatus().Completed["READY"] {
		features["initScripts"] = "initialized"
	}
	// LocalStack calls a service "available" until its first use, and health checks search for either word.
	for name := range services {
		features[name] = "available"
	}
	return map[string]any{
		"services": services,
		"features": features,
		"edition":  localStackEdition,
		"version":  s.host.Version,
	}
}

// initStatus is the progress of the development image's init scripts, in LocalStack's format.
type initStatus struct {
	Completed map[string]bool `json:"completed"` // by stage
	Scripts   []initScript    `json:"scripts"`
}

type initScript struct {
	Stage string `json:"stage"`
	Name  string `json:"name"`
	State string `json:"state"`
	path  string
}

// initStatus reads sqs.init_log. Without that setting, there are no scripts to wait for.
func (s *server) initStatus() initStatus {
	if s.config.InitLog == "" {
		return parseInitLog("BOOT\nSTART\nREADY\n")
	}
	log, err := textfile.Read(s.config.InitLog, maxInitLogBytes)
	if err != nil {
		s.host.Logger.Warn("cannot read sqs.init_log", "error", err)
	}
	return parseInitLog(string(log))
}

// parseInitLog replays the lines "STAGE STATE PATH", which sets the state of a script, and "STAGE", which completes a stage.
func parseInitLog(log string) initStatus {
	status := initStatus{Completed: map[string]bool{"BOOT": false, "START": false, "READY": false, "SHUTDOWN": false}}
	for line := range strings.Lines(log) {
		line, whole := strings.CutSuffix(line, "\n")
		fields := strings.SplitN(line, " ", 3)
		switch {
		case !whole: // still being written
		case len(fields) == 1:
			status.Completed[line] = true
		case len(fields) == 3:
			script := initScript{Stage: fields[0], State: fields[1], Name: path.Base(fields[2]), path: fields[2]}
			i := slices.IndexFunc(status.Scripts, func(old initScript) bool { return old.path == script.path })
			if i >= 0 {
				status.Scripts[i] = script
			} else {
				status.Scripts = append(status.Scripts, script)
			}
		}
	}
	return status
}
