package loops

// reconcile removes the habits that mean nothing beside the others, or with which the plain program would fail or be wrong.
func (h Habits) reconcile() {
	h.prepareMistake()
	h.fitMachine()
	h.fitBuilding()
	h.fitModel()
	h.fitUpdates()
	h.dropUnused()
}

// prepareMistake adds what a mistake needs to be one.
func (h Habits) prepareMistake() {
	if h.Has("mistake", "none") {
		return
	}
	h.drop("machine", "building", "reset", "skipping", "steps", "updates", "size", "stopping")

	switch h["mistake"] {
	case "no CopyNorms", "EvalMode on the training graph":
		h.drop("rows", "solver")
		h.set("norm", "one layer")
		h.set("evaluation", "on each peer")
	case "gradients of a validation":
		h.set("evaluation", "on the training machine")
	case "a hidden node is read":
		h.drop("held")
	case "Gorgonia's AdamW", "no Solver":
		h.drop("solver", "rate")
	}
}

func (h Habits) fitMachine() {
	// Without Ring.VM, the peers have no common weights and no common random numbers.
	if h.Has("machine", "plain") {
		h.drop("start", "dropout")
	}

	// A machine that is not reset refuses to add to a gradient. A plain one keeps results that a late process has not seen.
	if h.Has("reset", "forgotten") {
		h.drop("building", "steps", "updates", "gradients", "skipping", "recurrence", "totals", "history", "held")
		h.dropIf("rate", "by the last loss")
		h.dropIf("evaluation", "on the training machine", "on the training machine in Sum")
		h.dropIf("solver", "barzilai-borwein")
		h.dropIf("model", "table outside the graph")
	}

	// These habits need a gradient that stays in its tensor, and to which passes add.
	if h.Has("machine", "VM without weights") || !h.Has("building", "before the loop", "a machine for each batch") {
		h.dropIf("gradients", "masked, fetched once", "supplied and halved", "penalty before the pass", "two passes")
		h.drop("updates")
	}
}

func (h Habits) fitBuilding() {
	if h.Has("building", "before the loop") {
		return
	}
	h.dropIf("steps", "thawed by another graph", "thawed in the body")
	h.dropIf("norm", "frozen midway")
	h.dropIf("evaluation", "on the training machine", "on the training machine in Sum")

	// A new machine resets the running statistics, so there would be none to evaluate with before a pass.
	if !h.Has("norm", "none") {
		h.drop("first score")
		h.dropIf("target", "in another graph")
	}

	// Copies of random weights are those of the first peer, which may die before the body has shown the weights.
	if h.drawsWeightsForTheBody() {
		h.drop("average", "target")
		h.dropIf("weights", "looked ahead")
		h.dropIf("recurrence", "in a forgotten slice")
	}

	switch h["building"] {
	case "in the first batch": // there are no weights before it
		h.drop("steps", "weights", "average", "target", "temperature", "first score", "held")
		h.dropIf("evaluation", "in Once in the body", "in Sum in the body")

	case "a graph for the last rows": // both graphs must keep their tensors
		h.drop("recurrence", "target")
		h.dropIf("norm", "ghost")
		h.dropIf("rows", "1", "3")
		h.dropIf("steps", "with a critic")
		h.dropIf("weights", "decayed by Let")
		h.dropIf("temperature", "annealed by Let after each epoch")

	case "a Lisp machine for each batch": // it can differentiate few ops
		h.drop("model", "norm", "dropout", "loss", "steps", "recurrence", "held", "temperature", "target", "reset")
		h.dropIf("average", "in the graph")
		h.dropIf("machine", "VM without weights")
		h.dropIf("rows", "1")
	}
}

func (h Habits) fitModel() {
	if h.Has("rows", "1") {
		h.drop("norm")
		h.dropIf("loss", "contrastive")
	}

	// The marks of a state take a first row that returns by chance for a forgotten cursor, unless Ring.Rand has chosen it.
	if h.Has("rows", "1") {
		h.dropIf("order", "by a kept generator")
	}
	if !h.Has("rows", "12", "16") {
		h.dropIf("norm", "ghost")
	}

	// A Ring keeps such a batch out of the running statistics, and plain Gorgonia does not.
	if h.Has("skipping", "a batch with a NaN") {
		h.drop("norm", "updates", "recurrence")
		h.dropIf("feeding", "all data in the graph")
		h.dropIf("gradients", "penalty before the pass")
	}

	// A pass in Sum leaves no trace in those statistics either, and an evaluation with Dropout has no plain result.
	if h.Has("evaluation", "on the training machine in Sum") {
		h.drop("norm")
	}
	if h.Has("evaluation", "on the training machine", "on the training machine in Sum") {
		h.drop("updates", "recurrence", "target")
		h.dropIf("feeding", "all data in the graph")
	}

	if h.Has("feeding", "all data in the graph") {
		h.drop("order")
		h.dropIf("model", "table outside the graph")
	}
}

func (h Habits) fitUpdates() {
	if !h.Has("steps", "one") {
		h.drop("updates")
		h.dropIf("solver", "new in each epoch", "barzilai-borwein")
		h.dropIf("gradients", "masked, fetched once", "supplied and halved", "penalty before the pass", "two passes")
	}

	// This solver divides by the change of the gradient, and knows only tensors.
	if h.Has("solver", "barzilai-borwein") {
		h.drop("rate", "floats", "norm")
		h.dropIf("model", "scalar gain")
	}

	// A solver of Gorgonia gives a scalar weight a new value, which other graphs do not share.
	if h.Has("model", "scalar gain") && h.Has("building", "a graph for the last rows") {
		h.drop("model")
	}
	if h.Has("solver", "of ringrun") { // it has a schedule, and knows the weights by their names
		h.drop("rate", "names")
	}
}

func (h Habits) dropUnused() {
	if h.Has("target", "none") {
		h.drop("target copy", "target time", "target period")
	}
	if h.Has("average", "none") {
		h.drop("average time")
	}
	if h.Has("evaluation", "none", "in Once in the body", "in Sum in the body") {
		h.drop("stopping", "best")
	}
}
