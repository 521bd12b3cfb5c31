package elastic

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic/event"
)

// Mean is Commit for loops whose gradient is a slice. The loop adds the gradient of each sample to gradient,
// and calls Mean after each pass. After the last pass of a step Mean all-reduces the gradient, calls update
// with the mean over the samples of all peers, which is the same on every peer, and clears gradient. In a
// loop without Shards it is the mean over the peers.
func Mean[T float32 | float64](ctx context.Context, g *Group, gradient []T, update func(mean []T) error) error {
	if g.Accumulating() {
		return nil
	}
	mean, _ := g.mean.([]T)
	if len(mean) != len(gradient) {
		mean = make([]T, len(gradient))
		g.mean, g.meanHash = mean, func() uint64 { return allreduce.Of(mean).Hash() }
	}
	spoiled := "" // a message, if the mean has a NaN or an infinity
	_, err := g.Commit(ctx, func(c *allreduce.Comm, w Weights) error {
		n := w.Total
		if st := g.sampler.State; st != nil {
			n *= float64(st.Samples.Shard)
		}
		s := compress.Step{Number: g.Steps(), By: 1 / n, Whole: w.Whole}
		from, single := any(gradient).([]float32)
		var err error
		if single && g.Method() != nil {
			err = g.Method().Sum(ctx, c, s, matrixOf(any(mean).([]float32), from))
		} else {
			err = c.StartInto(allreduce.Of(mean), allreduce.Of(gradient), allreduce.Sum, 1/n).Wait(ctx)
			if err == nil && single && g.Choice().Due() {
				err = g.Choice().Look(ctx, s, matrixOf(any(mean).([]float32), from))
			}
		}
		if err == nil {
			spoiled, err = whoseNotFinite(ctx, g, c, mean, gradient)
		}
		return err
	}, func() error {
		err := update(mean)
		if err == nil && spoiled != "" {
			err = Spoiled(g, spoiled, 0)
		}
		return err
	})
	clear(gradient)
	return err
}

// matrixOf presents slices as a nearly square matrix and a remainder, since compression methods do not
// compress vectors.
func matrixOf(to, from []float32) []compress.Tensor {
	rows := max(1, int(math.Sqrt(float64(len(to)))))
	cols := len(to) / rows
	n := rows * cols
	return []compress.Tensor{
		{Name: "gradient", Shape: []int{rows, cols}, To: to[:n], From: from[:n]},
		{Name: "rest of the gradient", Shape: []int{len(to) - n}, To: to[n:], From: from[n:]},
	}
}

// NotFinite finds the peers that caused a NaN or an infinity in a reduced sum. It is for adapters, the
// packages that connect a framework to a Group. All peers call it inside the reduce function of Commit; own
// names the tensor that was not finite on this peer, or is empty. It returns a sentence that names the peers
// and the tensor. With a nil communicator it considers this peer alone.
func NotFinite(ctx context.Context, g *Group, c *allreduce.Comm, own string) (string, error) {
	mine := ""
	if own != "" {
		mine = g.id() + "\n" + own
	}
	all := [][]byte{[]byte(mine)}
	if c != nil {
		var err error
		if all, err = c.Gather(ctx, all[0]); err != nil {
			return "", err
		}
	}
	part, who := "", []string{}
	for _, b := range all {
		if id, named, ok := strings.Cut(string(b), "\n"); ok {
			part = cmp.Or(part, named) // the first peer's tensor suffices
			who = append(who, id)
		}
	}
	if len(who) == 0 {
		return "the sum of all gradients was not finite, though those of each peer were: they are too large", nil
	}
	if n := len(who); n > 3 {
		who = append(who[:2], fmt.Sprintf("%d more peers", n-2))
	}
	return fmt.Sprintf("%s on %s was not finite", part, strings.Join(who, ", ")), nil
}

// whoseNotFinite is NotFinite for Mean, if the mean is not finite.
func whoseNotFinite[T float32 | float64](ctx context.Context, g *Group, c *allreduce.Comm, mean, gradient []T) (string, error) {
	if finite(mean) {
		return "", nil
	}
	own := ""
	if !finite(gradient) {
		own = "the gradient"
	}
	return NotFinite(ctx, g, c, own)
}

func finite[T float32 | float64](x []T) bool {
	var a, b, c, d T // x-x is 0 for a finite x and NaN otherwise, and NaN propagates
	for ; len(x) >= 4; x = x[4:] {
		a, b, c, d = a+(x[0]-x[0]), b+(x[1]-x[1]), c+(x[2]-x[2]), d+(x[3]-x[3])
	}
	for _, v := range x {
		a += v - v
	}
	return a+b+c+d == 0
}

// maxUndone is how many steps in a row may be undone before training fails.
const maxUndone = 10

// Spoiled reports a step whose gradients were not finite. Adapters call it in apply: why comes from NotFinite,
// and undone is how many steps in a row were undone for that reason. It returns an error after more than 10.
func Spoiled(g *Group, why string, undone int) error {
	g.spoiled++
	text := fmt.Sprintf("step %d: %s", g.sampler.Steps+1, why)
	if undone > 0 {
		text += ", and the step changes nothing"
	}
	g.Observe("steps with gradients not finite", float64(g.spoiled))
	if undone > maxUndone {
		return incompatible{fmt.Errorf("elastic: %d steps in a row have changed nothing: %s. Look at the samples, and for a learning rate that is too large", undone, text)}
	}
	if isPowerOfTen(g.spoiled) {
		g.emit(event.Event{Kind: event.Spoiled, Steps: g.sampler.Steps, For: text})
		g.monitor.Warn(text)
	}
	return nil
}

func isPowerOfTen(times int) bool {
	for times >= 10 && times%10 == 0 {
		times /= 10
	}
	return times == 1
}
