package report

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"sort"
	"strings"

	"github.com/aclements/go-moremath/stats"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership/input"
)

const stepTime = "step_ms"

// The fields of ringbench's JSON that are times or rates, and those that say of what.
var (
	metrics = []string{stepTime, "median_us", "samples_per_s"}
	labels  = []string{"scaling", "model", "way", "peer", "collective", "type", "op", "transport", "codec", "np", "bytes"}
)

// A Result is the values of a file, by what they measure.
type Result struct {
	names  []string // in the order of the file
	values map[string][]float64
	// work has the samples of a study's step_ms as work per second.
	work map[counted][]float64
}

// counted is the name of a measurement, and the unit in which its work was counted.
type counted struct{ name, unit string }

// ReadResult reads the JSON of one or more runs of ringbench. Each object is one sample of what its labels name.
func ReadResult(file string) (r Result, err error) {
	text, err := input.ReadFile(file)
	if err != nil {
		return r, err
	}
	r.values, r.work = map[string][]float64{}, map[counted][]float64{}
	d := json.NewDecoder(strings.NewReader(text))
	for d.UseNumber(); d.More(); {
		var object map[string]any
		if line := 1 + strings.Count(text[:d.InputOffset()], "\n"); d.Decode(&object) != nil {
			return r, fmt.Errorf("%s:%d: expected JSON objects, as ringbench prints them with -json", file, line)
		}
		i := slices.IndexFunc(metrics, func(m string) bool { return object[m] != nil })
		if i < 0 {
			continue
		}
		var name []string
		for _, l := range labels {
			if v := object[l]; v != nil && v != "" && (l != "bytes" || metrics[i] == "median_us") {
				name = append(name, fmt.Sprint(l, "=", v))
			}
		}
		number, _ := object[metrics[i]].(json.Number)
		value, _ := number.Float64()
		key := strings.Join(append(name, metrics[i]), " ")
		if !(value > 0) {
			return r, fmt.Errorf("%s: %s is %v, expected more than 0", file, key, object[metrics[i]])
		}
		if r.values[key] = append(r.values[key], value); len(r.values[key]) == 1 {
			r.names = append(r.names, key)
		}

		number, _ = object["per_step"].(json.Number)
		if perStep, _ := number.Float64(); perStep > 0 && metrics[i] == stepTime {
			rate := counted{key, fmt.Sprint(object["unit"])}
			r.work[rate] = append(r.work[rate], 1e3*perStep/value)
		}
	}
	if r.names == nil {
		return r, fmt.Errorf("%s has no object with %s: expected the -json output of ringbench report, scale or a collective", file, strings.Join(metrics, ", "))
	}
	return r, nil
}

const byTime = "time"

// toCompare returns the old and the new samples by which a measurement is judged, and their quantity. For a study that is
// the work per second, since an option such as -local changes the work of a step. It is the time unless both results count
// the work of all their samples in one unit. Early releases have not counted it.
func toCompare(name string, old, now Result) (a, b []float64, quantity string) {
	if strings.HasSuffix(name, "samples_per_s") {
		return old.values[name], now.values[name], event.Samples + "/s"
	}

	for _, unit := range []string{event.Samples, event.Batches} {
		a, b = old.work[counted{name, unit}], now.work[counted{name, unit}]
		if len(a) == len(old.values[name]) && len(b) == len(now.values[name]) {
			return a, b, unit + "/s"
		}
	}
	return old.values[name], now.values[name], byTime
}

// A Change compares the samples of one measurement. Speeds are those of the new ones, in times the old ones.
type Change struct {
	Name    string  `json:"name"`
	Old     float64 `json:"old"` // medians; 0: there is no sample
	New     float64 `json:"new"`
	Samples [2]int  `json:"samples"`
	Speed   float64 `json:"speed,omitempty"`
	Low     float64 `json:"speed_lo,omitempty"` // the interval of confidence; 0: too few samples for one
	High    float64 `json:"speed_hi,omitempty"`
	Verdict string  `json:"verdict"`
	// Compared is the quantity that the speeds are ratios of: "time", "samples/s" or "batches/s".
	Compared string `json:"compared,omitempty"`
}

// chance is the probability that any verdict of a comparison finds a change where there is none.
const chance = 0.05

// Compare assumes only that samples are independent. A speed is the median of the ratios of all pairs of samples
// (Hodges and Lehmann). Its interval is that of the Mann-Whitney test, with the chance divided among the measurements.
func Compare(old, now Result) (all []Change) {
	both := slices.DeleteFunc(slices.Clone(old.names), func(name string) bool { return now.values[name] == nil })
	for _, name := range slices.Concat(old.names, slices.DeleteFunc(slices.Clone(now.names), func(name string) bool { return old.values[name] != nil })) {
		a, b := old.values[name], now.values[name]
		c := Change{Name: name, Samples: [2]int{len(a), len(b)}}
		if a == nil {
			c.New, c.Verdict = median(b), "only in the new file"
		} else if b == nil {
			c.Old, c.Verdict = median(a), "only in the old file"
		} else {
			c.Old, c.New = median(a), median(b)
			a, b, c.Compared = toCompare(name, old, now)
			c.judge(a, b, chance/float64(len(both)))
		}
		all = append(all, c)
	}
	return all
}

func (c *Change) judge(a, b []float64, chance float64) {
	var ratios []float64
	for _, x := range a {
		for _, y := range b {
			if ratios = append(ratios, x/y); c.Compared != byTime {
				ratios[len(ratios)-1] = y / x
			}
		}
	}
	slices.Sort(ratios)
	c.Speed = median(ratios)
	k := outside(len(a), len(b), chance)
	if k == 0 {
		need := sort.Search(20, func(n int) bool { return n > 0 && outside(n, n, chance) > 0 })
		c.Verdict = fmt.Sprintf("too few samples: want %d in each file", need)
		return
	}
	c.Low, c.High = ratios[k-1], ratios[len(ratios)-k]
	c.Verdict = []string{"slower", "no difference shown", "faster"}[1+(cmp.Compare(c.Low, 1)+cmp.Compare(c.High, 1))/2]
}

// outside returns the rank, from each end, of the ratios that bound the interval; 0 if there is no interval.
func outside(n, m int, chance float64) int {
	cdf := stats.UDist{N1: n, N2: m}.CDF
	if n*m > 50*50 { // the exact one would take long, and differ little
		cdf = stats.NormalDist{Mu: float64(n*m-1) / 2, Sigma: math.Sqrt(float64(n*m*(n+m+1)) / 12)}.CDF
	}
	return sort.Search(n*m/2, func(u int) bool { return cdf(float64(u)) > chance/2 })
}
