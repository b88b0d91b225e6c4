package router

import (
	"bytes"
	"encoding/gob"
	"encoding/json"
	"flag"
	"fmt"
	"go/ast"
	"hash/fnv"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/core/settings"
)

var (
	update = flag.Bool("update", false, "add new lines to "+formatFile)
	freeze = flag.String("freeze", "", "create the samples of this `version` in testdata")
)

const (
	formatFile   = "testdata/link.txt"   // every number and field that crosses a link
	samplesFiles = "testdata/link-*.gob" // by version; each is one gob stream: a list of names, and then a value for each name
)

// Each line that was added to formatFile after v0.2.0 ends with a note on how the previous release is handled.
const (
	noteMark    = " # "
	missingNote = "UNEXPLAINED"
)

// operation is a method or an event.
type operation interface {
	// carries returns the values that the operation sends, by role.
	carries() map[string]reflect.Type
}

func (method[In, Out]) carries() map[string]reflect.Type {
	return map[string]reflect.Type{"request": reflect.TypeFor[request[In]](), "response": reflect.TypeFor[response[Out]]()}
}

func (event[T]) carries() map[string]reflect.Type {
	return map[string]reflect.Type{"value": reflect.TypeFor[T]()}
}

// operations returns all methods and events by their names in the golden files.
func operations() map[string]operation {
	return map[string]operation{
		"hello":             helloMethod,
		"publish":           publishMethod,
		"receive":           receiveMethod,
		"settle":            settleMethod,
		"commit":            commitMethod,
		"barrier":           barrierMethod,
		"importProducers":   importProducersMethod,
		"exportProducers":   exportProducersMethod,
		"awaitStore":        awaitStoreMethod,
		"forgetChain":       forgetChainMethod,
		"cancelWatch":       cancelWatchMethod,
		"releaseOwner":      releaseOwnerMethod,
		"closeConsumer":     closeConsumerMethod,
		"closeGroup":        closeGroupMethod,
		"attach":            attachMethod,
		"pause":             pauseMethod,
		"setPrefetch":       setPrefetchMethod,
		"detach":            detachMethod,
		"subscribers":       subscribersMethod,
		"report":            reportMethod,
		"stats":             statsMethod,
		"preparePurge":      preparePurgeMethod,
		"purge":             purgeMethod,
		"search":            searchMethod,
		"runMove":           runMoveMethod,
		"queueReports":      queueReportsMethod,
		"digests":           digestsMethod,
		"catalogCurrent":    catalogCurrentMethod,
		"confirm":           confirmMethod,
		"demand":            demandMethod,
		"stampEvent":        stampEvent,
		"conflicts":         conflictsMethod,
		"checkConflicts":    checkConflictsMethod,
		"inventory":         inventoryMethod,
		"copy":              copyMethod,
		"announce":          announceMethod,
		"directoryComplete": directoryCompleteMethod,
		"lookUp":            lookUpMethod,
		"declare":           declareMethod,
		"settings":          settingsMethod,
		"configure":         configureMethod,
		"delete":            deleteMethod,
		"describe":          describeMethod,
		"queues":            queuesMethod,
		"adopt":             adoptMethod,
		"addShard":          addShardMethod,
		"drain":             drainMethod,
		"retire":            retireMethod,
		"startMove":         startMoveMethod,
		"cancelMove":        cancelMoveMethod,
		"moveTasks":         moveTasksMethod,
		"publishTopic":      publishTopicMethod,
		"declareMemory":     declareMemoryMethod,
		"bind":              bindMethod,
		"unbind":            unbindMethod,
		"bindings":          bindingsMethod,
		"resumeBindings":    resumeBindingsMethod,
		"retained":          retainedMethod,
		"isRetained":        isRetainedMethod,
		"record":            recordMethod,
		"service":           serviceMethod,
		"records":           recordsMethod,
		"acquire":           acquireMethod,
		"reserve":           reserveMethod,
		"releaseClaim":      releaseClaimMethod,
		"closeClaims":       closeClaimsMethod,
		"listClaims":        listClaimsMethod,
		"challenge":         challengeMethod,
		"challengeResponse": challengeResponseMethod,
		"wakeEvent":         wakeEvent,
		"overflowEvent":     overflowEvent,
		"evictedEvent":      evictedEvent,
		"leaveEvent":        leaveEvent,
		"challengeEvent":    challengeEvent,
	}
}

func TestLinkOperationsAreAllListed(t *testing.T) {
	declared, listed := 0, map[operation]bool{}
	for node := range ast.Preorder(parseFile(t, "methods.go")) {
		if spec, ok := node.(*ast.ValueSpec); ok {
			declared += len(spec.Names)
		}
	}
	for _, op := range operations() {
		listed[op] = true
	}
	if declared != len(listed) {
		t.Fatalf("methods.go declares %d methods and events, but operations lists %d", declared, len(listed))
	}
}

// Gob matches fields by name and skips those that it does not know, so after a rename, shards of different releases would
// lose a value without any error.
func TestLinkFormatIsStable(t *testing.T) {
	var lines []string
	for number, name := range numberedErrors(t) {
		lines = append(lines, fmt.Sprintf("error %s = %s", name[strings.Index(name, ".")+1:], number))
	}
	for name, op := range operations() {
		lines = append(lines, fmt.Sprintf("%s = %d", name, op))
		for role, typ := range op.carries() {
			walk(sample(typ), "", func(path string, v reflect.Value) {
				// The fields around the body are the same for all methods, so they are listed once.
				if role == "value" || strings.HasPrefix(path, ".Body") {
					lines = append(lines, fmt.Sprintf("%s %s%s %s", name, role, path, shapeOf(v.Type())))
				} else if path != "" {
					lines = append(lines, fmt.Sprintf("* %s%s %s", role, path, shapeOf(v.Type())))
				}
			})
		}
	}
	lines = append(lines, settingsJSON(t)...)
	slices.Sort(lines)
	lines = slices.Compact(lines)
	known, notes := readFormat(t)
	switch d := difference(known, lines); {
	case strings.Contains("\n"+d, "\n-"):
		t.Errorf("removing or changing a line (-) of %s breaks rolling upgrades; see docs/reference/compatibility.md:\n%s", formatFile, d)
	case *update:
		var b strings.Builder
		for _, line := range lines {
			if !slices.Contains(known, line) {
				notes[line] = missingNote
			}
			b.WriteString(strings.TrimSuffix(line+noteMark+notes[line], noteMark) + "\n")
		}
		if err := os.WriteFile(formatFile, []byte(b.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	case d != "":
		t.Errorf("%s lacks these lines; run 'go test -run TestLink ./cluster/router -update':\n%s", formatFile, d)
	}
}

// The previous release neither sends nor reads a new field, and nothing reports that at run time.
func TestLinkAdditionsAccountForThePreviousRelease(t *testing.T) {
	lines, notes := readFormat(t)
	for _, line := range lines {
		if notes[line] == missingNote {
			t.Errorf("%s: %q is new; replace %q with the reason why shards of the previous release still work, "+
				"as callers and as servers; see upgrade.go", formatFile, line, missingNote)
		}
	}
}

// readFormat returns the lines of formatFile without their notes, and the notes by line.
func readFormat(t *testing.T) (lines []string, notes map[string]string) {
	golden, err := os.ReadFile(formatFile)
	if err != nil {
		t.Fatal(err)
	}
	notes = map[string]string{}
	for text := range strings.SplitSeq(strings.TrimSpace(string(golden)), "\n") {
		line, note, _ := strings.Cut(text, noteMark)
		lines = append(lines, line)
		notes[line] = note
	}
	return lines, notes
}

func TestLinkSamplesStillDecode(t *testing.T) {
	samples := map[string]reflect.Value{}
	for name, op := range operations() {
		for role, typ := range op.carries() {
			samples[name+" "+role] = sample(typ)
		}
	}
	if *freeze != "" {
		freezeSamples(t, strings.Replace(samplesFiles, "*", *freeze, 1), samples)
	}
	files, _ := filepath.Glob(samplesFiles) // the pattern is valid
	if len(files) == 0 {
		t.Fatal("no file matches", samplesFiles)
	}
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		var stored []string
		decoder := gob.NewDecoder(bytes.NewReader(b))
		if err := decoder.Decode(&stored); err != nil {
			t.Fatal(err)
		}
		for _, name := range stored {
			want, ok := samples[name]
			if !ok {
				t.Fatalf("%s contains %s, which no longer exists", file, name)
			}
			got := reflect.New(want.Type()).Elem()
			if err := decoder.DecodeValue(got.Addr()); err != nil {
				t.Fatalf("%s: decode %s: %v", file, name, err)
			}
			// A field that was added later stays zero. TestLinkFormatIsStable detects fields that were renamed.
			if d := difference(valuesOf(want), valuesOf(got)); strings.Contains("\n"+d, "\n+") {
				t.Errorf("%s: %s decodes differently (-want +got):\n%s", file, name, d)
			}
		}
	}
}

// freezeSamples writes samples to a file that must not exist yet.
func freezeSamples(t *testing.T, path string, samples map[string]reflect.Value) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	names, encoder := slices.Sorted(maps.Keys(samples)), gob.NewEncoder(f)
	if err := encoder.Encode(names); err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if err := encoder.EncodeValue(samples[name]); err != nil {
			t.Fatalf("encode %s: %v", name, err)
		}
	}
}

// settingsJSON describes the JSON form of a queue's settings, which settingsMethod and configureMethod carry as bytes.
func settingsJSON(t *testing.T) (lines []string) {
	b, err := json.Marshal(sample(reflect.TypeFor[settings.QueueConfig]()).Addr().Interface())
	var document any
	if err == nil {
		err = json.Unmarshal(b, &document)
	}
	if err != nil {
		t.Fatal(err)
	}
	var describe func(path string, value any)
	describe = func(path string, value any) {
		switch value := value.(type) {
		case map[string]any:
			for key, member := range value {
				describe(path+"."+key, member)
			}
		case []any:
			describe(path+"[]", value[0])
		default:
			lines = append(lines, fmt.Sprintf("%s %T", path, value))
		}
	}
	describe("settings JSON", document)
	return lines
}

// walk visits v and then every value inside it that gob sends.
func walk(v reflect.Value, path string, visit func(path string, v reflect.Value)) {
	visit(path, v)
	switch v = reflect.Indirect(v); v.Kind() {
	case reflect.Struct:
		for field, value := range v.Fields() {
			if kind := value.Kind(); field.IsExported() && kind != reflect.Func && kind != reflect.Chan {
				walk(value, path+"."+field.Name, visit)
			}
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			walk(v.Index(i), path+"[]", visit)
		}
	case reflect.Map:
		for key, value := range v.Seq2() {
			walk(key, path+"[key]", visit)
			walk(value, path+"[value]", visit)
		}
	}
}

// shapeOf describes a type without its name, which gob ignores.
func shapeOf(typ reflect.Type) string {
	switch typ.Kind() {
	case reflect.Pointer:
		return "*" + shapeOf(typ.Elem())
	case reflect.Array:
		return fmt.Sprintf("array of %d", typ.Len())
	}
	return typ.Kind().String()
}

// sample returns a value in which nothing that gob sends is zero, except for interfaces, which are always nil on a link,
// and for fields that refer to a struct that contains them. Each part depends only on the field names that lead to it, so
// reordering fields or renaming types changes nothing.
func sample(typ reflect.Type) reflect.Value {
	structs := map[string]reflect.Type{} // by path
	var fill func(path string, v reflect.Value)
	fill = func(path string, v reflect.Value) {
		if !v.CanSet() {
			return // part of a map entry, which was filled before it was added
		}
		if kind := v.Kind(); kind == reflect.Pointer || kind == reflect.Slice || kind == reflect.Map {
			for outer, typ := range structs {
				if typ == v.Type().Elem() && strings.HasPrefix(path, outer+".") {
					return
				}
			}
		}
		if v.Kind() == reflect.Pointer {
			v.Set(reflect.New(v.Type().Elem()))
			v = v.Elem()
		}
		hash := fnv.New64a()
		hash.Write([]byte(path))
		number := func() uint64 { return hash.Sum64()>>(65-v.Type().Bits()) | 1 }
		switch kind := v.Kind(); {
		case kind == reflect.Struct:
			structs[path] = v.Type()
		case kind == reflect.Bool:
			v.SetBool(true)
		case v.CanInt():
			v.SetInt(int64(number()))
		case v.CanUint():
			v.SetUint(number())
		case v.CanFloat():
			v.SetFloat(float64(number()))
		case kind == reflect.String:
			v.SetString("text" + path)
		case kind == reflect.Slice:
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		case kind == reflect.Map:
			key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
			walk(key, path+"[key]", fill)
			walk(value, path+"[value]", fill)
			v.Set(reflect.MakeMap(v.Type()))
			v.SetMapIndex(key, value)
		}
	}
	v := reflect.New(typ).Elem()
	walk(v, "", fill)
	return v
}

// valuesOf lists the nonzero booleans, numbers and strings inside v with their paths.
func valuesOf(v reflect.Value) (lines []string) {
	walk(v, "", func(path string, v reflect.Value) {
		switch v = reflect.Indirect(v); v.Kind() {
		case reflect.Invalid, reflect.Struct, reflect.Slice, reflect.Array, reflect.Map:
		default:
			if !v.IsZero() {
				lines = append(lines, fmt.Sprintf("%s = %#v", path, v))
			}
		}
	})
	return lines
}

// difference lists the lines that only before has, marked "-", and those that only after has, marked "+".
func difference(before, after []string) string {
	counts := map[string]int{}
	for _, line := range before {
		counts[line]--
	}
	for _, line := range after {
		counts[line]++
	}
	var b strings.Builder
	for _, line := range slices.Sorted(maps.Keys(counts)) {
		if n := counts[line]; n < 0 {
			fmt.Fprintln(&b, "-", line)
		} else if n > 0 {
			fmt.Fprintln(&b, "+", line)
		}
	}
	return b.String()
}
