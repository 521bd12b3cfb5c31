package bench

import (
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/bench/chart"
	"github.com/ringrun/ringrun/membership/input"
)

// This file has the results of a Sweep and of a Training, and writes them as tables and plots.

// SizeResult is the result of a Sweep for one size. Its JSON fields match the output of the
// benchmarks for other libraries (see Rival), so that they can be compared.
type SizeResult struct {
	Peer       string  `json:"peer"` // the implementation measured: a Label or a Rival's name
	Size       int     `json:"np"`
	Bytes      int     `json:"bytes"`
	Count      int     `json:"count"`
	Type       string  `json:"type"`
	Op         string  `json:"op"`
	Collective string  `json:"collective"`
	MedianUS   float64 `json:"median_us"`
	MinUS      float64 `json:"min_us"`
	P99US      float64 `json:"p99_us"`
	MeanUS     float64 `json:"mean_us"`
	AlgGBps    float64 `json:"algbw_GBps"`
	BusGBps    float64 `json:"busbw_GBps"`
	BusLow     float64 `json:"busbw_lo"`     // of the slowest round
	BusHigh    float64 `json:"busbw_hi"`     // of the fastest round
	CPUPerGB   float64 `json:"cpu_s_per_GB"` // CPU seconds of all peers per GB of vector
	CPUs       float64 `json:"cpu_util"`     // CPUs that the peers kept busy
	Foreign    float64 `json:"foreign_cpu"`  // CPUs that other processes kept busy
	Steal      float64 `json:"steal"`
	Iters      int     `json:"iters"` // operations per round
	Rounds     int     `json:"rounds"`
	Errors     int     `json:"errors"` // wrong elements, all peers
	OK         bool    `json:"ok"`
	Transport  string  `json:"transport"`
	Codec      string  `json:"codec"`
	Algorithm  string  `json:"algorithm,omitempty"` // of an all-reduce
	Packed     bool    `json:"packed,omitempty"`    // losslessly compressed between hosts or sites
	Warmup     int     `json:"warmup_iters"`        // before the first round
	MemoryMB   float64 `json:"mem_MB"`              // the most that a peer uses, not counting its vectors
}

// StepResult is the result of a Training with one number of peers.
type StepResult struct {
	Model      string  `json:"model"`
	Size       int     `json:"np"`
	Transport  string  `json:"transport"`
	Codec      string  `json:"codec"`
	Params     int     `json:"params"` // after scaling
	Bytes      int     `json:"bytes"`
	Buckets    int     `json:"buckets"`
	ComputeMS  float64 `json:"compute_ms"` // emulated compute time per step
	StepMS     float64 `json:"step_ms"`
	StepLow    float64 `json:"step_ms_lo"` // of the fastest round
	StepHigh   float64 `json:"step_ms_hi"` // of the slowest round
	CommMS     float64 `json:"comm_ms"`    // time with at least one all-reduce in flight
	ExposedMS  float64 `json:"exposed_ms"` // the part of it after the backward pass
	Efficiency float64 `json:"efficiency"` // T1/Tn
	BaseMS     float64 `json:"base_ms"`    // T1
	BaseFrom   string  `json:"base_from"`  // "measured" or "computed"
	BusGBps    float64 `json:"busbw_GBps"` // over CommMS
	CPUPerGB   float64 `json:"cpu_s_per_GB"`
	Foreign    float64 `json:"foreign_cpu"`
	Steps      int     `json:"steps"` // per round
	Rounds     int     `json:"rounds"`
	Errors     int     `json:"errors"`
	OK         bool    `json:"ok"`
}

// WithBase returns r with its efficiency computed against T1, the step time of a single peer.
// T1 is taken from one, or is the compute time if one is nil.
func (r StepResult) WithBase(one *StepResult) StepResult {
	r.BaseMS, r.BaseFrom = r.ComputeMS, "computed"
	if one != nil {
		r.BaseMS, r.BaseFrom = one.StepMS, "measured"
	}
	if r.StepMS > 0 {
		r.Efficiency = r.BaseMS / r.StepMS
	}
	return r
}

// SizeHeader writes the table header for SizeResult.WriteRow.
func SizeHeader(w io.Writer) {
	fmt.Fprintf(w, "#%12s %12s %8s %8s %12s %8s %8s %17s %8s %8s\n",
		"size", "count", "type", "redop", "time", "algbw", "busbw", "busbw, rounds", "cpu", "errors")
	fmt.Fprintf(w, "#%12s %12s %8s %8s %12s %8s %8s %17s %8s %8s\n",
		"(B)", "(elements)", "", "", "(us)", "(GB/s)", "(GB/s)", "(GB/s)", "(s/GB)", "")
}

// WriteRow writes one line of the table.
func (r SizeResult) WriteRow(w io.Writer) {
	note := ""
	if r.Packed {
		note = "  compressed between sites"
	}
	fmt.Fprintf(w, " %12d %12d %8s %8s %12s %8s %8s %17s %8s %8d%s\n",
		r.Bytes, r.Count, r.Type, r.Op, formatNumber(r.MedianUS), formatNumber(r.AlgGBps), formatNumber(r.BusGBps),
		formatNumber(r.BusLow)+" - "+formatNumber(r.BusHigh), formatNumber(r.CPUPerGB), r.Errors, note)
}

// StepHeader writes the table header for StepResult.WriteRow.
func StepHeader(w io.Writer) {
	fmt.Fprintf(w, "#%11s %6s %10s %17s %10s %10s %10s %8s %8s %8s\n",
		"model", "peers", "step", "step, rounds", "efficiency", "comm", "exposed", "busbw", "cpu", "errors")
	fmt.Fprintf(w, "#%11s %6s %10s %17s %10s %10s %10s %8s %8s %8s\n",
		"", "", "(ms)", "(ms)", "(T1/Tn)", "(ms)", "(ms)", "(GB/s)", "(s/GB)", "")
}

// WriteRow writes one line of the table.
func (r StepResult) WriteRow(w io.Writer) {
	fmt.Fprintf(w, " %11s %6d %10s %17s %10.3f %10s %10s %8s %8s %8d\n",
		r.Model, r.Size, formatNumber(r.StepMS), formatNumber(r.StepLow)+" - "+formatNumber(r.StepHigh), r.Efficiency,
		formatNumber(r.CommMS), formatNumber(r.ExposedMS), formatNumber(r.BusGBps), formatNumber(r.CPUPerGB), r.Errors)
}

// formatNumber formats x with about three or four significant digits.
func formatNumber(x float64) string {
	digits := 0
	switch {
	case x == 0:
		return "0"
	case x < 0.001:
		return strings.Replace(fmt.Sprintf("%.1e", x), "e-0", "e-", 1)
	case x < 1:
		digits = 3
	case x < 100:
		digits = 2
	case x < 10000:
		digits = 1
	}
	return fmt.Sprintf("%.*f", digits, x)
}

// ParseSize parses a byte count such as 4, 64K, 1.5M or 1 GB, as package membership/input does.
func ParseSize(s string) (int, error) { return input.Size(s) }

// FormatSize formats a byte count in a form that ParseSize accepts.
func FormatSize(bytes int) string {
	for _, unit := range []struct {
		bytes int
		name  string
	}{{1 << 30, "G"}, {1 << 20, "M"}, {1 << 10, "K"}} {
		if bytes >= unit.bytes && bytes%unit.bytes == 0 {
			return strconv.Itoa(bytes/unit.bytes) + unit.name
		}
	}
	return strconv.Itoa(bytes)
}

// CheckPlotFile returns an error unless the name ends in .svg or .png.
func CheckPlotFile(file string) error { return chart.CheckFile(file) }

// PlotSizes draws bus bandwidth over the size of the vector. All results are of
// the same collective.
func PlotSizes(file string, results []SizeResult) error {
	c := chart.Chart{X: "vector (bytes)", Y: "bus bandwidth (GB/s)", LogX: true}
	empty := true
	for _, r := range results {
		c.Title = results[0].Collective
		if r.Bytes > 0 { // 0 has no place on a log scale
			empty = false
			c.Add(fmt.Sprintf("%s, %d peers", r.Peer, r.Size), chart.Point{X: float64(r.Bytes), Y: r.BusGBps, Low: r.BusLow, High: r.BusHigh}, FormatSize(r.Bytes))
		}
	}
	if empty {
		return errors.New("bench: nothing to plot: every vector was empty")
	}
	return c.Save(file)
}

// PlotSteps draws efficiency over the number of peers, a line per model.
func PlotSteps(file string, results []StepResult) error {
	c := chart.Chart{Title: "Emulated training", X: "peers", Y: "efficiency (T1/Tn)"}
	for _, r := range results {
		c.Add(fmt.Sprintf("%s, %s", r.Model, Label(r.Transport, r.Codec)),
			chart.Point{X: float64(r.Size), Y: r.Efficiency, Low: r.BaseMS / r.StepHigh, High: r.BaseMS / r.StepLow}, strconv.Itoa(r.Size))
	}
	return c.Save(file)
}
