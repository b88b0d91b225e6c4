package admin

import (
	"cmp"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	gocmp "github.com/google/go-cmp/cmp"

	"github.com/leasemq/broker/internal/adminapi"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
)

func loadDocument(t *testing.T, build func() ([]byte, error)) *openapi3.T {
	t.Helper()
	b, err := build()
	if err != nil {
		t.Fatal(err)
	}
	doc, err := openapi3.NewLoader().LoadFromData(b)
	if err != nil {
		t.Fatal(err)
	}
	return doc
}

func TestOpenAPIIsValidInBothFormats(t *testing.T) {
	tier.NoRace(t)
	fromJSON, fromYAML := loadDocument(t, OpenAPI), loadDocument(t, openAPIYAML)
	if err := fromJSON.Validate(t.Context()); err != nil {
		t.Error(err)
	}
	want, _ := fromJSON.MarshalJSON()
	if got, err := fromYAML.MarshalJSON(); err != nil || string(got) != string(want) {
		t.Errorf("the YAML differs from the JSON (error %v):\n%s", err, gocmp.Diff(string(want), string(got)))
	}
}

func TestOpenAPIMatchesTheRouteTable(t *testing.T) {
	type operation struct {
		Role   any
		Public bool
		Query  []string
	}
	served, documented := map[string]operation{}, map[string]operation{}
	for _, rt := range new(Server).routes(nil) {
		query := slices.Sorted(slices.Values(rt.queryParameters()))
		switch rt.action {
		case "unknown", "profile", "jolokia", "statistics": // the document says that it omits these
			continue
		case "health":
			query = []string{"verbose"}
		}
		served[strings.ReplaceAll(rt.pattern, "...}", "}")] = operation{rt.role.String(), rt.role == roleNone, query}
	}
	doc := loadDocument(t, OpenAPI)
	for path, item := range doc.Paths.Map() {
		for method, op := range item.Operations() {
			var query []string
			for _, p := range op.Parameters {
				query = append(query, p.Value.Name)
			}
			slices.Sort(query)
			documented[method+" "+path] = operation{op.Extensions["x-required-role"], op.Security != nil && len(*op.Security) == 0, query}
			if op.OperationID == "" || op.Summary == "" || len(op.Tags) != 1 || doc.Tags.Get(op.Tags[0]) == nil {
				t.Errorf("%s %s needs an operation ID, a summary and one declared tag", method, path)
			}
		}
	}
	if diff := gocmp.Diff(served, documented); diff != "" {
		t.Errorf("operations differ (-route table +openapi.yaml):\n%s", diff)
	}
}

func TestOpenAPIHasEveryErrorStatus(t *testing.T) {
	documented := map[int]bool{}
	for _, item := range loadDocument(t, OpenAPI).Paths.Map() {
		for _, op := range item.Operations() {
			for _, e := range errorTable() {
				documented[e.status] = documented[e.status] || op.Responses.Status(e.status) != nil
			}
		}
	}
	for status, ok := range documented {
		if !ok {
			t.Errorf("no operation documents the status %d %s", status, http.StatusText(status))
		}
	}
}

// TestOpenAPIMatchesTheGoTypes covers the optional fields that no other test makes the broker send.
func TestOpenAPIMatchesTheGoTypes(t *testing.T) {
	schemas := loadDocument(t, OpenAPI).Components.Schemas
	var check func(reflect.Type)
	check = func(typ reflect.Type) {
		for typ.Kind() == reflect.Slice || typ.Kind() == reflect.Pointer {
			typ = typ.Elem()
		}
		if typ.Kind() != reflect.Struct || typ.PkgPath() == "time" {
			return
		}
		schemaName := typ.Name()
		if strings.HasSuffix(typ.PkgPath(), "/internal/status") {
			schemaName = "Cluster" + strings.Replace(schemaName, "Cluster", "Status", 1)
		} else if strings.HasSuffix(typ.PkgPath(), "/core/access") {
			schemaName = "Stored" + schemaName
		}
		schema := cmp.Or(schemas[schemaName], openapi3.NewObjectSchema().NewRef()).Value
		var fields []string
		for _, f := range reflect.VisibleFields(typ) {
			name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
			if name != "" && name != "-" {
				fields = append(fields, name)
				check(f.Type)
			}
			if strings.Contains(options, "omit") && slices.Contains(schema.Required, name) {
				t.Errorf("%s.%s can be omitted, but openapi.yaml requires it", typ.Name(), name)
			}
		}
		for name, property := range schema.Properties {
			if property.Value.Deprecated && !slices.Contains(fields, name) { // accepted, but not kept
				fields = append(fields, name)
			}
		}
		slices.Sort(fields)
		if diff := gocmp.Diff(fields, slices.Sorted(maps.Keys(schema.Properties))); diff != "" {
			t.Errorf("fields of %s differ (-Go +openapi.yaml):\n%s", typ.Name(), diff)
		}
	}
	for _, body := range []any{
		adminapi.ErrorResponse{},
		adminapi.QueueList{},
		adminapi.Overview{},
		adminapi.DeadLetters{},
		adminapi.FailureList{},
		adminapi.ExportList{},
		adminapi.ImportResult{},
		adminapi.PublishRequest{},
		adminapi.PublishResponse{},
		adminapi.MessageList{},
		adminapi.ReceiveRequest{},
		adminapi.SettleRequest{},
		adminapi.SettleResponse{},
		adminapi.TaskRequest{},
		adminapi.TaskList{},
		adminapi.TaskProgress{},
		adminapi.ReloadPreview{},
		adminapi.BindRequest{},
		adminapi.BindingList{},
		adminapi.TopicRequest{},
		adminapi.TopicResponse{},
		adminapi.RetainedList{},
		adminapi.RetainedDeleted{},
		adminapi.WatchEvent{},
		adminapi.TraceLine{},
		adminapi.ConnectionList{},
		adminapi.ClosedConnections{},
		adminapi.SessionList{},
		adminapi.LoginRequest{},
		adminapi.Identity{},
		adminapi.OIDCStatus{},
		adminapi.OIDCStartRequest{},
		adminapi.OIDCStartResponse{},
		adminapi.OIDCFinishRequest{},
		adminapi.Node{},
		adminapi.Reloaded{},
		adminapi.DiscardEstimate{},
		adminapi.BackupRequest{},
		adminapi.BackupList{},
		status.Cluster{},
		adminapi.ClusterVerify{},
		adminapi.HandoverRequest{},
		adminapi.RemoveRequest{},
		adminapi.ReplaceRequest{},
		adminapi.ReseedRequest{},
		adminapi.PolicyList{},
		adminapi.UserList{},
		adminapi.NewUser{},
		adminapi.UserUpdate{},
		adminapi.AccessKeyList{},
		adminapi.NewAccessKey{},
		adminapi.PermissionList{},
		adminapi.AccessTest{},
		adminapi.AccessDecision{},
		adminapi.QuotaList{},
		adminapi.Applied{},
		adminapi.DefinitionsFile{},
		adminapi.Imported{},
		adminapi.ApplyRequest{},
		adminapi.ApplyResult{},
		adminapi.EstimateRequest{},
		adminapi.Resources{},
		adminapi.NodeSample{},
		adminapi.QueueSample{},
	} {
		check(reflect.TypeOf(body))
	}
}
