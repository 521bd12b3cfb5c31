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

// NotFinite finds the peers that caused a NaN or an infinity in a reduced sum. It is for adapters, the
// packages that connect a framework to a Group. All peers call it inside the reduce function of Commit; own
// names the tensor that was not finite on this peer, or is empty. It returns a sentence that names the peers
// and the tensor. With a nil communicator it considers this peer alone.
func NotFinite(ctx context.Context, g *Group, c *allreduce.Comm, own string) (string, error) {
	if c != nil && c.Delegates() {
		return countNotFinite(ctx, g, c, own)
	}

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
