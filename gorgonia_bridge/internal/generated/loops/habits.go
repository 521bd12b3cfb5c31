package loops

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
)

// A choice is one form of a habit, and how common it is.
type choice struct {
	name   string
	weight int
}

// choices has the forms of each habit. The first is that of the simplest program.
var choices = map[string][]choice{
	"rows":    {{"12", 4}, {"16", 2}, {"20", 1}, {"7", 1}},
	"room":    {{"none", 5}, {"for four peers", 1}},
	"floats":  {{"64", 4}, {"32", 1}},
	"start":   {{"seeded", 1}, {"random", 1}},
	"epochs":  {{"Epochs", 3}, {"counted", 1}},
	"machine": {{"VM", 6}, {"VM after Solver", 1}, {"plain", 1}},

	"model":   {{"perceptron", 4}, {"convnet", 1}, {"pooled context", 1}, {"wide", 1}},
	"norm":    {{"none", 4}, {"one layer", 1}, {"two layers", 1}},
	"dropout": {{"none", 5}, {"half", 1}},
	"steps":   {{"one", 6}, {"one for each layer", 1}, {"a pass for each layer", 1}},

	"feeding": {{"views", 2}, {"copies", 1}, {"in place", 2}},
	"order":   {{"fixed", 2}, {"permuted", 2}, {"shuffled in place", 1}, {"sorted labels", 1}},
	"skipping": {
		{"never", 73}, {"end before the pass", 6}, {"end after Step", 1},
		{"some steps", 12}, {"first step", 6}, {"break before the pass", 10}, {"break after Step", 1},
	},
	"recurrence": {{"none", 150}, {"reset in each epoch", 1}},

	"solver": {{"vanilla", 2}, {"momentum", 2}, {"adam", 2}, {"rmsprop", 1}, {"adamw", 1}},
	"rate": {
		{"constant", 40}, {"by epoch", 20}, {"by row", 20}, {"after Step", 20}, {"kept", 20},
		{"by counter", 1},
	},
	"gradients": {
		{"untouched", 60}, {"masked", 8}, {"masked, fetched once", 8}, {"masked from the second epoch", 8}, {"supplied and halved", 8},
		{"penalty before the pass", 8}, {"two passes", 8},
		{"clipped", 1},
	},

	"weights": {
		{"untouched", 50}, {"decayed before the pass", 8}, {"decayed before Step", 8}, {"decayed after Step", 8},
		{"decayed from the second epoch", 6}, {"decayed by Let", 4}, {"clamped", 8}, {"shrunk after some steps", 6},
		{"shrunk before some steps", 4}, {"shifted once", 4}, {"looked ahead", 4}, {"clamped between Steps", 4},
		{"noisy", 1},
	},
	"average":      {{"none", 6}, {"in the graph", 1}, {"in another graph", 1}, {"in kept slices", 1}},
	"average time": {{"after Step", 2}, {"before the pass", 1}},
	"temperature":  {{"none", 6}, {"annealed in place", 1}, {"set by epoch", 1}},

	"target":      {{"none", 4}, {"in the graph", 1}, {"in another graph", 1}},
	"target copy": {{"in place", 1}, {"by Let", 1}},
	"target time": {{"after Step", 2}, {"before the pass", 1}},
	"target period": {
		{"first of three steps", 15}, {"last of three steps", 15}, {"soft", 12}, {"after each epoch", 6},
		{"by b", 1}, {"by counter", 1},
	},

	"totals":     {{"none", 50}, {"before Step", 70}, {"after Step", 1}},
	"evaluation": {{"none", 2}, {"divided", 2}, {"on each peer", 1}, {"with early stopping", 1}, {"of a copy, in the body", 1}},
	"kept":       {{"nothing", 3}, {"some predictions", 1}, {"features at the end", 1}},
}

// Habits has the form of each habit.
type Habits map[string]string

// HabitsOf returns the habits of a seed.
func HabitsOf(seed uint64) Habits {
	random := rand.New(rand.NewPCG(seed, 1))
	h := Habits{}
	for _, habit := range slices.Sorted(maps.Keys(choices)) {
		var lots []string
		for _, c := range choices[habit] {
			lots = append(lots, slices.Repeat([]string{c.name}, c.weight)...)
		}
		h[habit] = lots[random.IntN(len(lots))]
	}

	h.simplify()
	return h
}

// Simplest returns the habits of the simplest program, but for some pairs of a habit and its form.
func Simplest(pairs ...string) Habits {
	h := Habits{}
	for habit, forms := range choices {
		h[habit] = forms[0].name
	}
	for pair := range slices.Chunk(pairs, 2) {
		if !slices.ContainsFunc(choices[pair[0]], func(c choice) bool { return c.name == pair[1] }) {
			panic("no habit " + pair[0] + ": " + pair[1])
		}
		h[pair[0]] = pair[1]
	}
	return h
}

// simplify removes the habits that mean nothing beside the others, and those that the manual allows only with Ring.VM.
func (h Habits) simplify() {
	drop := func(habits ...string) {
		for _, habit := range habits {
			h[habit] = choices[habit][0].name
		}
	}

	if h["target"] == "none" {
		drop("target copy", "target time", "target period")
	}
	if h["average"] == "none" {
		drop("average time")
	}
	if h["solver"] == "adamw" { // Gorgonia's options do not apply to it
		drop("rate")
	}

	if h["weights"] == "clamped between Steps" && h["steps"] == "one" {
		h["steps"] = "a pass for each layer"
	}

	needsVM := h["dropout"] != "none" || h["gradients"] == "clipped" || h["target"] == "in another graph" || h["average"] == "in another graph"
	if h["machine"] == "plain" && needsVM {
		drop("machine")
	}

	// Most other programs with these habits have the option too, or too few would train.
	isAtRisk := h["norm"] != "none" || strings.Contains(h["weights"], "before") || h["average time"] == "before the pass"
	if h["machine"] == "plain" && isAtRisk && h["rows"] != "20" {
		drop("machine")
	}
}

// String lists the habits that differ from those of the simplest program.
func (h Habits) String() string {
	var all []string
	for _, habit := range slices.Sorted(maps.Keys(h)) {
		if h[habit] != choices[habit][0].name {
			all = append(all, habit+": "+h[habit])
		}
	}
	return strings.Join(all, "; ")
}
