package elastic

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
)

// This file finds and reports gradients that have a NaN or an infinity.

// NotFinite is for adapters: it finds the peers that caused a NaN or an infinity in a reduced sum. All peers call
// it inside the reduce function of Commit. own names the tensor that was not finite on this peer, or is empty.
// NotFinite returns a sentence that names the peers and the tensor. With a nil communicator it considers this peer
// alone.
func NotFinite(ctx context.Context, g *Group, c *allreduce.Comm, own string) (string, error) {
	if c != nil && c.Delegates() {
		return countNotFinite(ctx, g, c, own)
	}

	// Each peer at fault sends its ID and the name of its tensor. The other peers send nothing.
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

	tensor := ""
	culprits := []string{}
	for _, b := range all {
		if id, named, ok := strings.Cut(string(b), "\n"); ok {
			tensor = cmp.Or(tensor, named) // the first peer's tensor suffices
			culprits = append(culprits, id)
		}
	}

	if len(culprits) == 0 {
		return "the sum of all gradients was not finite, although each peer's gradients were finite: they are too large, and the sum overflowed", nil
	}
	if n := len(culprits); n > 3 {
		culprits = append(culprits[:2], fmt.Sprintf("%d more peers", n-2))
	}
	return fmt.Sprintf("%s on %s was not finite", tensor, strings.Join(culprits, ", ")), nil
}

// countNotFinite is NotFinite for masked sums. Other peers learn only how many are at fault.
func countNotFinite(ctx context.Context, g *Group, c *allreduce.Comm, own string) (string, error) {
	count := []int64{0}
	if own != "" {
		count[0] = 1
	}
	if err := c.AllReduce(ctx, allreduce.Of(count), allreduce.Sum); err != nil {
		return "", err
	}

	text := fmt.Sprintf("the gradients of %d of %d peers were not finite", count[0], c.Size())
	if own != "" {
		text += fmt.Sprintf(", among them %s on %s", own, g.id())
	}
	return text, nil
}

// explainNotFinite returns "" if mean is finite, and otherwise a sentence that names the peers at fault. All peers
// have the same mean, so either all of them enter the collective in NotFinite, or none.
func explainNotFinite[T float32 | float64](ctx context.Context, g *Group, c *allreduce.Comm, mean, gradient []T) (string, error) {
	if finite(mean) {
		return "", nil
	}

	own := ""
	if !finite(gradient) {
		own = "the gradient"
	}
	return NotFinite(ctx, g, c, own)
}

// finite reports whether x has no NaN and no infinity.
func finite[T float32 | float64](x []T) bool {
	// v-v is 0 for a finite v and NaN otherwise, and a NaN propagates through a sum. Four independent sums let the CPU
	// overlap the additions.
	var a, b, c, d T
	for ; len(x) >= 4; x = x[4:] {
		a += x[0] - x[0]
		b += x[1] - x[1]
		c += x[2] - x[2]
		d += x[3] - x[3]
	}
	for _, v := range x {
		a += v - v
	}
	return a+b+c+d == 0
}

// maxUndone is how many steps in a row may be undone before training fails.
const maxUndone = 10

// Spoiled is for adapters: it reports a step whose gradients were not finite. Call it in the apply function of
// Commit. why is the result of NotFinite, and undone is the number of consecutive steps that were undone for this
// reason. Spoiled returns an error if undone exceeds 10.
func Spoiled(g *Group, why string, undone int) error {
	g.nonFiniteSteps++
	text := fmt.Sprintf("step %d: %s", g.sampler.Steps+1, why)
	if undone > 0 {
		text += ", and the step changes nothing"
	}
	text += g.divergenceAdvice()
	g.Observe("steps with gradients not finite", float64(g.nonFiniteSteps))

	if undone > maxUndone {
		return incompatible{fmt.Errorf("elastic: %d steps in a row have changed nothing: %s. Check the samples for bad values, and whether the learning rate is too large", undone, text)}
	}

	// Warn the first time, the tenth, the hundredth and so on, so that the log stays short.
	if isPowerOfTen(g.nonFiniteSteps) {
		g.emit(event.Event{Kind: event.Spoiled, Steps: g.sampler.Steps, For: text})
		g.monitor.Warn(text)
	}
	return nil
}

// isPowerOfTen reports whether n is 1, 10, 100 and so on.
func isPowerOfTen(n int) bool {
	for n >= 10 && n%10 == 0 {
		n /= 10
	}
	return n == 1
}
