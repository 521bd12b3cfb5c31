// Package stages divides a model between data, pipeline and tensor parallel workers, for ringrun plan -stages.
//
// As in PipeDream, dynamic programming cuts the layers into stages and gives each some workers, so that the slowest
// stage is as fast as it can be. As in HeterPS, workers differ in speed, and like ones share a stage. As in HyPar, each
// layer of a stage is divided in the way that sends least: by samples, so that its gradients are all-reduced, or by
// weights, so that its activations are. schedule.go then plays each candidate, and the fastest wins.
package stages

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/membership/input"
)

// A Layer is described for one batch, on a worker of speed 1.
type Layer struct {
	Name        string        `json:"name"`
	Params      int           `json:"params"`
	Activations int           `json:"activations"` // bytes of its output
	Time        time.Duration `json:"time_ns"`     // forward and backward
}

const (
	maxLayers = 10000
	maxCuts   = 128 // places between layers that are tried
	maxUnits  = 32  // workers go to stages in at most so many units
	copies    = 4   // of a weight in memory: itself, its gradient and two moments
)

// columns are the beginnings of the words in a heading, in the order that holds without one.
var columns = []string{"name", "param", "act", "time", "repeat"}

// ReadLayers reads a file with a line for each layer: its name, parameters, activations and time, and perhaps how
// often it repeats. Spaces, commas or semicolons separate them. A heading may give another order.
func ReadLayers(file string) (layers []Layer, err error) {
	text, err := input.ReadFile(file)
	if err != nil {
		return nil, err
	}
	at, width := []int{0, 1, 2, 3, 4}, len(columns)
	for line, cells := range input.Lines(text) {
		if joined := strings.Join(cells, " "); strings.Count(joined, ",")+strings.Count(joined, ";") >= 3 {
			if joined = strings.NewReplacer(";", ",", `"`, "").Replace(joined); strings.Trim(joined, ", ") == "" {
				continue
			}
			cells = input.List(strings.TrimRight(joined, ", "))
		}
		var heading []int
		for _, word := range columns {
			heading = append(heading, slices.IndexFunc(cells, func(c string) bool { return strings.HasPrefix(strings.ToLower(c), word) }))
		}
		if layers == nil && slices.Min(heading[1:4]) >= 0 {
			at, width = append([]int{max(heading[0], 0)}, heading[1:]...), len(cells)
			continue
		}
		if len(cells) <= slices.Max(at[:4]) || len(cells) > width || strings.EqualFold(cells[at[0]], "total") {
			return nil, fmt.Errorf("%s:%d: %q, expected one layer's name, parameters, activations and time, as in: block 7M 12MB 9ms", file, line, cells)
		}
		l, times, errs := Layer{Name: cells[at[0]]}, 1, [4]error{}
		if cells[at[1]] != "0" {
			l.Params, errs[0] = input.Count(cells[at[1]])
		}
		l.Activations, errs[1] = input.Size(cells[at[2]])
		if l.Time, errs[2] = input.Duration(cells[at[3]]); at[4] >= 0 && at[4] < len(cells) && cells[at[4]] != "" {
			times, errs[3] = input.Int(strings.TrimLeft(cells[at[4]], "x×"))
		}
		if i := slices.IndexFunc(errs[:], func(err error) bool { return err != nil }); i >= 0 {
			return nil, fmt.Errorf("%s:%d: %s: %w", file, line, []string{"parameters", "activations", "time", "repeats"}[i], errs[i])
		}
		if l.Time < 0 || l.Time > time.Hour || times < 1 || times > maxLayers-len(layers) {
			return nil, fmt.Errorf("%s:%d: expected a time of at most 1h, and from 1 to %d layers in all", file, line, maxLayers)
		}
		for i := range times {
			if layers = append(layers, l); times > 1 {
				layers[len(layers)-1].Name = fmt.Sprintf("%s.%d", l.Name, i+1)
			}
		}
	}
	if !slices.ContainsFunc(layers, func(l Layer) bool { return l.Time > 0 && l.Params > 0 }) {
		return nil, fmt.Errorf("%s has no layer with parameters and a time, such as: block 7M 12MB 9ms", file)
	}
	return layers, nil
}

// A Problem is a model and the workers for it.
type Problem struct {
	Setup  plan.Setup // the workers and their links; its model is that of Layers
	Layers []Layer
	Micro  int // micro-batches in a step
	Memory int // bytes of a worker; 0: no limit
}

// Whole returns the setup in which each worker has the whole model.
func (p Problem) Whole() plan.Setup {
	s := p.Setup
	s.Params, s.Compute, s.Layers = 0, 0, nil
	for _, l := range slices.Backward(p.Layers) {
		s.Params, s.Compute = s.Params+l.Params, s.Compute+l.Time
		s.Layers = append(s.Layers, plan.Layer{Params: l.Params, Work: l.Time.Seconds()})
	}
	return s
}

// A Stage is consecutive layers on some workers. Its times are those of a whole step, in seconds.
type Stage struct {
	First   int       `json:"first"` // layer
	Layers  int       `json:"layers"`
	Tensor  []string  `json:"tensor,omitempty"` // the layers that are divided by weights
	Speeds  []float64 `json:"speeds"`           // of its workers
	Compute float64   `json:"compute_s"`        // with the all-reduces of activations
	Sync    float64   `json:"sync_s"`           // the all-reduce of gradients
	Memory  float64   `json:"memory"`           // bytes of each worker

	in, out, latency float64 // of the links to its neighbours
}

// A division is one way to divide some layers among the workers of a stage.
type division struct {
	perMicro, sync float64  // seconds of a step in all-reduces of activations, and of gradients
	weights        float64  // bytes on each worker
	tensor         []string // the layers that are divided by weights
}

func (d division) cost() float64 { return d.perMicro + d.sync }

// A growing is a stage to which layers are added one by one.
type growing struct {
	*search
	first, worker, workers int
	speed                  float64
	link                   plan.Link // to the stages beside it
	latency, perByte       float64   // of an all-reduce within it

	next              int // layer
	work, activations float64
	data, tensor      division // the best ones whose last layer is divided by samples, and by weights
	least             division // all layers by weights, which needs least memory
}

func (s *search) begin(first, worker, workers int) *growing {
	g, setup := &growing{search: s, first: first, next: first, worker: worker, workers: workers}, s.Setup
	for _, v := range s.speeds[worker:][:workers] {
		g.speed += v
	}
	hosts := (worker+workers-1)/setup.Slots - worker/setup.Slots + 1
	if g.link = (plan.Link{Latency: setup.Link.Latency, Bandwidth: float64(hosts) * setup.Link.Bandwidth}); setup.Peers <= setup.Slots {
		g.link = plan.SharedMemory
	}
	if setup.Peers, setup.Slots = workers, (workers+hosts-1)/hosts; workers > 1 {
		g.latency = setup.AllReduce(8).Seconds()
		g.perByte = (setup.AllReduce(1<<30).Seconds() - g.latency) / (1 << 30)
	}
	return g
}

// output returns the bytes of the activations before layer i, in a whole step.
func (s *search) output(i int) float64 {
	if i == 0 || i == len(s.Layers) {
		return 0
	}
	return s.batches * float64(s.Layers[i-1].Activations)
}

// grow adds the next layer. If it is divided by weights, its output is all-reduced for each micro-batch and pass;
// where the way of dividing changes, the activations are gathered instead, which costs half.
func (g *growing) grow() {
	l := g.Layers[g.next]
	reduce := func(bytes float64) float64 { return float64(g.Micro)*g.latency + bytes*g.perByte }
	after := func(same, other division) division {
		if other.perMicro += reduce(g.output(g.next)); other.cost() < same.cost() {
			return other
		}
		return same
	}
	g.data, g.tensor = after(g.data, g.tensor), after(g.tensor, g.data)
	weights, activations := float64(l.Params*g.Setup.Width), g.batches*float64(l.Activations)
	g.data.sync, g.data.weights = g.data.sync+weights*g.perByte, g.data.weights+weights
	for _, d := range []*division{&g.tensor, &g.least} {
		if d.perMicro, d.weights = d.perMicro+2*reduce(activations), d.weights+weights/float64(g.workers); g.names {
			d.tensor = append(slices.Clip(d.tensor), l.Name)
		}
	}
	g.work, g.activations, g.next = g.work+g.batches*l.Time.Seconds(), g.activations+activations, g.next+1
}

// stage returns the layers so far as the first of some stages, or false if they do not fit into memory.
func (g *growing) stage(stages int) (Stage, bool) {
	held := g.activations * float64(min(stages, g.Micro)) / float64(g.Micro*g.workers)
	fits := func(d division) bool { return g.Memory == 0 || copies*d.weights+held <= float64(g.Memory) }
	d := g.least
	for _, other := range []division{g.tensor, g.data} {
		if fits(other) && other.cost() <= d.cost() {
			d = other
		}
	}
	return Stage{
		First: g.first, Layers: g.next - g.first, Tensor: d.tensor, Speeds: g.speeds[g.worker:][:g.workers],
		Compute: g.work/g.speed + d.perMicro, Sync: d.sync + g.latency, Memory: copies*d.weights + held,
		in: g.output(g.first) / g.link.Bandwidth, out: g.output(g.next) / g.link.Bandwidth, latency: g.link.Latency.Seconds(),
	}, fits(d)
}

// load is how long a stage is busy in a step. Transfers overlap with computation.
func (s Stage) load() float64 { return max(s.Compute, s.in, s.out) + s.Sync }

// A search cuts a Problem for one order of its workers.
type search struct {
	Problem
	speeds  []float64
	batches float64 // in a step
	names   bool    // keep the names of layers that are divided by weights
}

// A rest is the best cut of the layers from one on, for the workers from one on: where its first stage ends.
type rest struct {
	load, sum    float64 // of its slowest stage; of all
	layer, units int
}

// cuts returns the cut with the least load of its slowest stage for each number of stages, if there is one.
func (s *search) cuts() (all [][]Stage) {
	n, last := len(s.speeds), len(s.Layers)
	units, stride := min(n, maxUnits), (last+maxCuts-1)/maxCuts
	begin := func(layer, unit, count int) *growing {
		return s.begin(layer, unit*n/units, (unit+count)*n/units-unit*n/units)
	}
	best := map[int][][]rest{last: slices.Repeat([][]rest{{{}}}, units+1)} // by first layer, first unit and stages
	for first := (last - 1) / stride * stride; first >= 0; first -= stride {
		best[first] = make([][]rest, units+1)
		for unit := range units {
			mine := slices.Repeat([]rest{{load: math.Inf(1)}}, min(units-unit, last-first)+1)
			for count := 1; unit+count <= units; count++ {
				for g := begin(first, unit, count); g.next < last; {
					if g.grow(); g.next%stride != 0 && g.next != last {
						continue
					}
					for stages, r := range best[g.next][unit+count] {
						if stages+1 == len(mine) || r.load > mine[stages+1].load || math.IsInf(r.load, 1) {
							continue
						}
						stage, fits := g.stage(stages + 1)
						r = rest{max(r.load, stage.load()), r.sum + stage.load(), g.next, count}
						if old := mine[stages+1]; fits && cmp.Or(cmp.Compare(r.load, old.load), cmp.Compare(r.sum, old.sum)) < 0 {
							mine[stages+1] = r
						}
					}
				}
			}
			best[first][unit] = mine
		}
	}
	s.names = true
	for stages, r := range best[0][0] {
		var cut []Stage
		for layer, unit := 0, 0; layer < last && !math.IsInf(r.load, 1); stages-- {
			r := best[layer][unit][stages]
			g := begin(layer, unit, r.units)
			for g.next < r.layer {
				g.grow()
			}
			stage, _ := g.stage(stages)
			cut, layer, unit = append(cut, stage), r.layer, unit+r.units
		}
		if cut != nil {
			all = append(all, cut)
		}
	}
	return all
}

// A Cut is a division of the model, compared with data parallelism.
type Cut struct {
	Stages   []Stage `json:"stages"`
	Step     float64 `json:"step_s"`
	Schedule []Slot  `json:"schedule"`

	Data       float64 `json:"data_parallel_step_s"`
	DataMemory float64 `json:"data_parallel_memory"`
	Pays       bool    `json:"pays"`
}

// leastGain is how many times as fast a cut must be, to be worth its complications.
const leastGain = 1.1

// Best returns the fastest division other than data parallelism. It has no stages if there is none.
func (p Problem) Best() (best Cut, err error) {
	whole, err := p.Whole().Predict()
	if err != nil {
		return best, err
	}
	speeds, batches := make([]float64, p.Setup.Peers), float64(p.Setup.Peers)
	for i := range speeds {
		if speeds[i] = 1; p.Setup.Speeds != nil {
			speeds[i] = p.Setup.Speeds[i%len(p.Setup.Speeds)]
		}
	}
	if p.Setup.Constant {
		batches = 1
	}
	slices.Sort(speeds)
	for range 2 { // the fastest workers first, and last
		speeds = slices.Clone(speeds)
		slices.Reverse(speeds)
		for _, stages := range (&search{Problem: p, speeds: speeds, batches: batches}).cuts() {
			slots, step := p.play(stages)
			if step += p.Setup.Update.Seconds(); (len(stages) > 1 || stages[0].Tensor != nil) && (best.Stages == nil || step < best.Step) {
				best = Cut{Stages: stages, Step: step, Schedule: slots}
			}
		}
		if speeds[0] == speeds[len(speeds)-1] {
			break
		}
	}
	best.Data = whole.Step.Seconds()
	for _, l := range p.Layers {
		best.DataMemory += float64(copies*l.Params*p.Setup.Width) + batches*float64(l.Activations)/float64(p.Micro*p.Setup.Peers)
	}
	best.Pays = best.Stages != nil && (best.Step*leastGain <= best.Data || !p.fits(best.DataMemory))
	return best, nil
}

func (p Problem) fits(bytes float64) bool { return p.Memory == 0 || bytes <= float64(p.Memory) }
