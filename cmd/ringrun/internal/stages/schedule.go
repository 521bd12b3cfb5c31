package stages

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/elastic/event"
)

// The schedule of a pipeline, and how a Cut is shown: as text, and as a picture.

// A Slot is what a stage does for some time: forward, backward or sync. Times are seconds since the step began.
type Slot struct {
	Stage int     `json:"stage"`
	Kind  string  `json:"kind"`
	Micro int     `json:"micro"`
	From  float64 `json:"from_s"`
	To    float64 `json:"to_s"`
}

const forwardShare = 1. / 3

// play returns the schedule 1F1B of a step, and its time. A stage is one forward pass ahead for each stage after it,
// and then alternates. Each direction of a link carries one micro-batch after another.
func (p Problem) play(stages []Stage) (slots []Slot, step float64) {
	micro, last := float64(p.Micro), len(stages)-1
	free := make([]float64, len(stages))
	var arrived [2][][]float64 // by direction and stage: when each micro-batch is there
	var made [2][]int
	for d := range 2 {
		arrived[d], made[d] = make([][]float64, len(stages)), make([]int, len(stages))
	}
	arrived[0][0], arrived[1][last] = make([]float64, p.Micro), make([]float64, p.Micro)
	for made[1][0] < p.Micro {
		for i, s := range stages {
			d, to, share := 0, i+1, forwardShare
			if made[0][i] == min(p.Micro, made[1][i]+len(stages)-i) {
				d, to, share = 1, i-1, 1-forwardShare
			}
			k := made[d][i]
			if k == len(arrived[d][i]) {
				continue
			}
			from := max(free[i], arrived[d][i][k])
			free[i], made[d][i] = from+share*s.Compute/micro, k+1
			slots = append(slots, Slot{i, []string{"forward", "backward"}[d], k, from, free[i]})
			if to >= 0 && to <= last {
				left, right := stages[min(i, to)], stages[max(i, to)]
				start := free[i] + left.latency
				if k > 0 {
					start = max(start, arrived[d][to][k-1])
				}
				arrived[d][to] = append(arrived[d][to], start+max(left.out, right.in)/micro)
			}
		}
	}
	for i, s := range stages {
		slots, step = append(slots, Slot{i, "sync", 0, free[i], free[i] + s.Sync}), max(step, free[i]+s.Sync)
	}
	return slots, step
}

// Verdict says in a sentence whether the cut pays.
func (p Problem) Verdict(c Cut) string {
	switch {
	case c.Stages == nil && !p.fits(c.DataMemory):
		return fmt.Sprintf("The model needs %s, and no cut fits into -memory: add workers or memory.", size(c.DataMemory))
	case c.Stages == nil:
		return "Stay data parallel: there is no other way to use these workers."
	case !p.fits(c.DataMemory):
		return fmt.Sprintf("Cut the model: a step takes %s, and the uncut model would need %s on each worker.", seconds(c.Step), size(c.DataMemory))
	case c.Pays:
		return fmt.Sprintf("Cut the model: a step takes %s, %.1f times as fast as data parallel (%s).", seconds(c.Step), c.Data/c.Step, seconds(c.Data))
	}
	return fmt.Sprintf("Stay data parallel: a step takes %s, and with the best cut %s.", seconds(c.Data), seconds(c.Step))
}

// BreakEven returns the bandwidth from which on the verdict is the other one, within a factor of two, or 0 if there
// is none nearby.
func (p Problem) BreakEven(c Cut) float64 {
	for i := 0; i < 8 && p.Setup.Peers > p.Setup.Slots && p.fits(c.DataMemory); i++ {
		if p.Setup.Link.Bandwidth /= 2; c.Pays {
			p.Setup.Link.Bandwidth *= 4
		}
		if other, err := p.Best(); err == nil && other.Pays != c.Pays {
			return p.Setup.Link.Bandwidth
		}
	}
	return 0
}

// Write prints the stages, their schedule and the verdict.
func (p Problem) Write(w io.Writer, c Cut) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for i, s := range c.Stages {
		if i == 0 {
			fmt.Fprintln(t, "STAGE\tLAYERS\tWORKERS\tSPEEDS\tCOMPUTES\tSYNCS\tMEMORY\tDIVIDED")
		}
		divided := "by samples"
		if len(s.Speeds) == 1 {
			divided = "-"
		} else if s.Tensor != nil {
			divided = fmt.Sprintf("by weights: %s (%s)", span(s.Tensor), console.Count(len(s.Tensor), "layer"))
		}
		fmt.Fprintf(t, "%d\t%s\t%d\t%s\t%s\t%s\t%s\t%s\n", i, span([]string{p.Layers[s.First].Name, p.Layers[s.First+s.Layers-1].Name}), len(s.Speeds),
			span(strings.Fields(strings.Trim(fmt.Sprint(s.Speeds), "[]"))), seconds(s.Compute), seconds(s.Sync), size(s.Memory), divided)
	}
	const width = 96
	for i := range c.Stages {
		if i == 0 {
			fmt.Fprintf(t, "\na step of %d micro-batches: ░ forward, █ backward, = all-reduce of gradients, · waiting\n", p.Micro)
		}
		line := slices.Repeat([]string{"·"}, width)
		for _, s := range c.Schedule {
			for x := int(width*s.From/c.Step + 0.5); s.Stage == i && x < int(width*s.To/c.Step+0.5); x++ {
				line[x] = map[string]string{"forward": "░", "backward": "█", "sync": "="}[s.Kind]
			}
		}
		fmt.Fprintf(t, "%2d %s\n", i, strings.Join(line, ""))
	}
	if c.Stages != nil {
		fmt.Fprintln(t)
	}
	fmt.Fprintln(t, p.Verdict(c))
	if at := p.BreakEven(c); at > 0 {
		fmt.Fprintf(t, "With a bandwidth of about %s/s, the recommendation would be the opposite.\n", size(at))
	}
	return t.Flush()
}

// span names the first and the last of a list.
func span(names []string) string {
	return strings.Join(slices.Compact([]string{names[0], names[len(names)-1]}), " to ")
}

func seconds(s float64) string {
	if s >= 1 {
		return fmt.Sprintf("%.2f s", s)
	}
	return fmt.Sprintf("%.3g ms", 1e3*s)
}

func size(bytes float64) string { return event.Size(uint64(bytes)) }

// SVG draws the schedule under the verdict.
func (p Problem) SVG(c Cut) []byte {
	const left, width, top, row = 70.0, 920.0, 60, 30
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 1000 %d" font-family="sans-serif" font-size="12">`+"\n", top+row*len(c.Stages))
	fmt.Fprintf(&b, `<rect width="100%%" height="100%%" fill="white"/><text x="10" y="22" font-size="16">%s</text>`+"\n", p.Verdict(c))
	fmt.Fprintln(&b, `<text x="10" y="44">Time runs to the right. Blue: forward pass of a micro-batch; green: backward pass; orange: all-reduce of gradients.</text>`)
	for i := range c.Stages {
		fmt.Fprintf(&b, `<text x="10" y="%d">stage %d</text>`+"\n", top+i*row+16, i)
	}
	for _, s := range c.Schedule {
		x, w, y := left+width*s.From/c.Step, width*(s.To-s.From)/c.Step, top+s.Stage*row
		colour := map[string]string{"forward": "#8bd", "backward": "#9d9", "sync": "#fb7"}[s.Kind]
		fmt.Fprintf(&b, `<rect x="%.1f" y="%d" width="%.1f" height="%d" fill="%s" stroke="white" stroke-width="0.3"/>`+"\n", x, y, w, row-6, colour)
		if w > 12 && s.Kind != "sync" {
			fmt.Fprintf(&b, `<text x="%.1f" y="%d" font-size="10" text-anchor="middle">%d</text>`+"\n", x+w/2, y+16, s.Micro+1)
		}
	}
	return []byte(b.String() + "</svg>\n")
}
