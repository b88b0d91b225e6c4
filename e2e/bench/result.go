package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"text/tabwriter"
)

// result is the outcome of a run and the schema of the JSON output.
type result struct {
	Options *options `json:"options"`
	Driver  any      `json:"protocol_options"`

	Seconds      float64       `json:"seconds"`
	Messages     int64         `json:"messages"` // Number consumed. In a run without consumers, the number sent.
	PerSecond    float64       `json:"messages_per_second"`
	Latency      []percentiles `json:"latency,omitempty"`
	Cost         cost          `json:"cost"`
	ServerMemory memory        `json:"server_memory,omitzero"`
	Idle         idleCost      `json:"idle,omitzero"`
	Check        check         `json:"check"`
}

// cost is the resource usage during the measured interval. Values that are unavailable are zero.
type cost struct {
	ProcessCPU         float64 `json:"process_cpu_us,omitzero"`      // Load generator CPU time per message.
	ServerCPU          float64 `json:"server_cpu_us,omitzero"`       // Server CPU time per message.
	ServerCores        float64 `json:"server_cores,omitzero"`        // Average number of cores that the server used.
	WriteAmplification float64 `json:"write_amplification,omitzero"` // Disk bytes written per body byte sent.
}

// idleCost is the server memory that idle connections use.
type idleCost struct {
	RSSBefore     int64 `json:"rss_before_bytes"`
	PerConnection int64 `json:"bytes_per_connection"` // Anonymous memory only.
}

// setInterval computes the throughput and resource usage for the period between two samples.
func (r *result) setInterval(from, to sample) {
	ratio := func(a, b float64) float64 {
		if b == 0 {
			return 0
		}
		return a / b
	}
	sent := to.acked - from.acked
	serverCPU := to.server.cpuSeconds - from.server.cpuSeconds
	r.Seconds = (to.at - from.at).Seconds()
	r.Messages = to.settled - from.settled
	if r.Options.Consumers == 0 {
		r.Messages = sent
	}
	r.PerSecond = ratio(float64(r.Messages), r.Seconds)
	r.ServerMemory = to.server.memory
	r.Cost = cost{
		ProcessCPU:  ratio(1e6*(to.self.cpuSeconds-from.self.cpuSeconds), float64(r.Messages)),
		ServerCPU:   ratio(1e6*serverCPU, float64(r.Messages)),
		ServerCores: ratio(serverCPU, r.Seconds),
		WriteAmplification: ratio(float64(to.diskBytes-from.diskBytes),
			float64(sent)*float64(r.Options.Size)),
	}
}

// write prints the result in the --output format and saves it to the --out file.
func (r *result) write(w io.Writer) error {
	encoded, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	encoded = append(encoded, '\n')
	text := encoded
	if r.Options.output == "table" {
		text = r.table()
	}
	if _, err := w.Write(text); err != nil || r.Options.outFile == "" {
		return err
	}
	return os.WriteFile(r.Options.outFile, encoded, 0o644)
}

func (r *result) table() []byte {
	var b bytes.Buffer
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	if n := r.Options.Idle; n > 0 {
		fmt.Fprintf(w, "%d idle connections for %.1f s\n\n", n, r.Seconds)
	} else {
		fmt.Fprintf(w, "%d messages in %.1f s: %.0f/s\n\n", r.Messages, r.Seconds, r.PerSecond)
		fmt.Fprintln(w, "STEP\tCOUNT\tP50 ms\tP90 ms\tP99 ms\tP99.9 ms\tMAX ms")
		for _, l := range r.Latency {
			fmt.Fprintf(w, "%s\t%d\t%.2f\t%.2f\t%.2f\t%.2f\t%.2f\n",
				l.Step, l.Count, l.P50, l.P90, l.P99, l.P999, l.Max)
		}
		fmt.Fprintf(w, "\nVerification\t%v\n", r.Check)
	}
	row := func(name string, value float64, unit string) {
		if value != 0 {
			fmt.Fprintf(w, "%s\t%.1f%s\n", name, value, unit)
		}
	}
	// The "core" benchmark has no separate load generator process. All of its CPU time is reported as server CPU.
	if r.Options.Protocol != "core" {
		row("Load generator CPU", r.Cost.ProcessCPU, " µs per message")
	}
	row("Server CPU", r.Cost.ServerCPU, " µs per message")
	row("Server load", 100*r.Cost.ServerCores, "% of one core")
	row("Disk writes", r.Cost.WriteAmplification, " bytes per body byte")
	row("Server RSS before connecting", float64(r.Idle.RSSBefore)/(1<<20), " MiB")
	row("Server RSS", float64(r.ServerMemory.RSS)/(1<<20), " MiB")
	row("Server peak RSS", float64(r.ServerMemory.Peak)/(1<<20), " MiB")
	row("Memory per connection", float64(r.Idle.PerConnection)/(1<<10), " KiB")
	_ = w.Flush() // Writing to a buffer cannot fail.
	return b.Bytes()
}
