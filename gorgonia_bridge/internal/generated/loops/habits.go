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

// choices has the forms of each habit. The first is that of the simplest program. Forms that forget a variable are rare, since
// a run with one ends at its first late process; forgotten.go lists them.
var choices = map[string][]choice{
	"rows":   {{"12", 4}, {"16", 2}, {"7", 2}, {"11", 1}, {"3", 1}, {"1", 1}},
	"size":   {{"a constant", 20}, {"BatchSize", 1}, {"BatchSize and PerStep", 1}},
	"floats": {{"64", 8}, {"32", 1}},
	"start":  {{"seeded", 1}, {"random", 1}},
	"names":  {{"given", 5}, {"none", 1}},

	"epochs":    {{"Epochs", 3}, {"counted", 1}},
	"trainings": {{"one", 10}, {"two calls in each epoch", 2}, {"after a pretraining", 1}, {"one for each of two models", 1}},
	"skipping": {
		{"never", 20}, {"some steps", 2}, {"first step", 1}, {"a batch with a NaN", 1},
		{"break before the pass", 1}, {"break after Step", 1}, {"end before the pass", 1}, {"end after Step", 1},
	},

	"machine": {{"VM", 24}, {"VM without weights", 8}, {"VM after Solver", 4}, {"plain", 1}},
	"building": {
		{"before the loop", 20}, {"a graph for each epoch", 2}, {"a graph for the last rows", 2}, {"in the first batch", 1},
		{"a machine for each batch", 2}, {"a graph for each batch", 2}, {"a Lisp machine for each batch", 1},
	},
	"reset": {{"after Step", 50}, {"before the pass", 50}, {"forgotten", 1}},

	"model":   {{"perceptron", 8}, {"many features", 2}, {"convnet", 2}, {"pooled context", 2}, {"scalar gain", 2}, {"table outside the graph", 2}, {"wide", 1}},
	"norm":    {{"none", 10}, {"one layer", 2}, {"two layers", 2}, {"ghost", 1}, {"frozen midway", 1}},
	"dropout": {{"none", 7}, {"half", 1}},
	"loss": {
		{"mean", 5}, {"sum", 2}, {"root of the mean", 1}, {"class-weighted", 2}, {"masked", 2}, {"cross-entropy", 2},
		{"contrastive", 1}, {"with a penalty", 1},
	},

	"feeding": {{"views", 4}, {"copies", 2}, {"in place", 4}, {"with noise", 1}, {"all data in the graph", 1}},
	"order": {
		{"fixed", 20}, {"sorted labels", 6}, {"permuted", 16}, {"sampled in the body", 4},
		{"shuffled in place", 6}, {"shuffled in place, not kept", 4},
		{"by a kept generator", 4}, {"by a forgotten generator", 1},
		{"by a kept cursor", 6}, {"by a forgotten cursor", 1}, {"by a forgotten cursor for each epoch", 1},
	},
	"recurrence": {{"none", 60}, {"in the graph", 4}, {"in a kept slice", 4}, {"in a forgotten slice", 1}},

	"steps": {
		{"one", 14}, {"one for each layer", 1}, {"a pass for each layer", 1}, {"with a critic", 2},
		{"thawed by another solver", 1}, {"thawed by another graph", 1}, {"thawed in the body", 1},
	},
	"updates": {
		{"in each batch", 60}, {"in each third batch", 5}, {"in pairs, and the rest after the loop", 4},
		{"by a kept counter", 4}, {"by a forgotten counter", 1},
	},
	"solver": {
		{"vanilla", 4}, {"momentum", 4}, {"adam", 4}, {"rmsprop", 2}, {"adagrad", 1}, {"barzilai-borwein", 1},
		{"of ringrun", 3}, {"of the program", 1}, {"by hand", 2}, {"new in each epoch", 1},
	},
	"rate": {
		{"constant", 24}, {"by epoch", 8}, {"by step", 8}, {"after Step", 6}, {"by the last loss", 3},
		{"by a kept factor", 6}, {"by a forgotten factor", 1}, {"by a kept counter", 6}, {"by a forgotten counter", 1},
	},
	"gradients": {
		{"untouched", 14}, {"masked", 1}, {"masked, fetched once", 1}, {"supplied and halved", 1}, {"penalty before the pass", 1},
		{"two passes", 1}, {"clipped", 1}, {"clipped by norm", 3}, {"noisy", 1},
	},

	"weights": {
		{"untouched", 16}, {"decayed before the pass", 1}, {"decayed before Step", 1}, {"decayed after Step", 1},
		{"decayed after each epoch", 1}, {"decayed by Let", 1}, {"clamped", 1}, {"shrunk before some steps", 1},
		{"shifted once", 1}, {"looked ahead", 1}, {"perturbed by the rows", 1},
	},
	"average":      {{"none", 10}, {"in the graph", 1}, {"in another graph", 1}, {"in kept slices", 1}, {"in kept tensors", 1}},
	"average time": {{"after Step", 2}, {"before the pass", 1}},
	"temperature":  {{"none", 8}, {"annealed in place", 1}, {"annealed by Let after each epoch", 1}, {"set by epoch", 1}},

	"target":      {{"none", 6}, {"in the graph", 1}, {"in another graph", 1}},
	"target copy": {{"in place", 1}, {"by Let", 1}},
	"target time": {{"after Step", 2}, {"before the pass", 1}},
	"target period": {
		{"by step", 6}, {"by batch", 3}, {"soft", 6}, {"after each epoch", 4}, {"by a kept counter", 4}, {"by a forgotten counter", 1},
	},

	"totals":      {{"none", 4}, {"before Step", 3}, {"after Step", 3}, {"declared once", 2}, {"without Total", 2}, {"by Metric", 1}},
	"history":     {{"none", 6}, {"a growing slice", 1}, {"a struct", 1}, {"a map", 1}, {"a string", 1}},
	"first score": {{"none", 6}, {"if Current", 1}, {"in Once", 1}},
	"evaluation": {
		{"none", 4}, {"in Sum", 5}, {"on each peer", 2}, {"on a new graph in each epoch", 2},
		{"on the training machine", 1}, {"on the training machine in Sum", 1}, {"in Once in the body", 1}, {"in Sum in the body", 1},
	},
	"stopping": {{"never", 30}, {"by a kept patience", 10}, {"by a forgotten patience", 1}},
	"best":     {{"none", 4}, {"in kept tensors", 1}, {"in a kept gob", 1}, {"saved", 2}},
	"saving":   {{"never", 3}, {"at the end", 2}, {"in the body", 1}},
	"held":     {{"nothing", 6}, {"predictions", 1}, {"hidden values, by Read", 1}, {"features", 1}},

	"mistake": {
		{"none", 200}, {"Gorgonia's AdamW", 1}, {"no CopyNorms", 1}, {"EvalMode on the training graph", 1},
		{"gradients of a validation", 1}, {"PerStep without BatchSize", 1}, {"a hidden node is read", 1}, {"no Solver", 1},
	},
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

	h.reconcile()
	return h
}

// Simplest returns the habits of the simplest program, but for some pairs of a habit and its form.
func Simplest(pairs ...string) Habits {
	h := Habits{}
	for habit := range choices {
		h.drop(habit)
	}
	for pair := range slices.Chunk(pairs, 2) {
		h.set(pair[0], pair[1])
	}

	h.reconcile()
	return h
}

// Without returns the habits with one in its simplest form, unless the others need it.
func (h Habits) Without(habit string) Habits {
	fewer := maps.Clone(h)
	fewer.drop(habit)
	fewer.reconcile()
	return fewer
}

// Has reports whether a habit has one of some forms.
func (h Habits) Has(habit string, forms ...string) bool {
	for _, form := range forms {
		mustExist(habit, form)
	}
	return slices.Contains(forms, h[habit])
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

func mustExist(habit, form string) {
	if !slices.ContainsFunc(choices[habit], func(c choice) bool { return c.name == form }) {
		panic("no habit " + habit + ": " + form)
	}
}

func (h Habits) set(habit, form string) {
	mustExist(habit, form)
	h[habit] = form
}

func (h Habits) drop(habits ...string) {
	for _, habit := range habits {
		h[habit] = choices[habit][0].name
	}
}

// dropIf drops a habit that has one of some forms.
func (h Habits) dropIf(habit string, forms ...string) {
	if h.Has(habit, forms...) {
		h.drop(habit)
	}
}
