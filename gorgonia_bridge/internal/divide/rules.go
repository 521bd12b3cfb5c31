package divide

import (
	"slices"
	"strings"
)

// A rule says how an op can be computed from parts of its operands. The zero rule needs whole operands.
type rule struct {
	// keepsOrder is set if each element of the result follows from the elements with the same index. Operands of one element are
	// whole. The op then needs no links.
	keepsOrder bool
	links      []link

	// linear has the operands in which the op is linear: it turns a term of one of them, and the whole of the others, into a term.
	// If isAdditive is set, it instead needs terms of them all.
	linear     []int
	isAdditive bool
	// pads is set if it is cheaper to give the op a term of a cut operand than to gather that.
	pads bool

	// why says why the op is computed whole if the rows are on an axis without a link.
	why string
}

// A link has an axis of the result and of each operand that an op treats as one, like an index in Einstein's notation. A peer can
// compute a range of it by itself.
type link struct {
	result   int
	operands []int
}

// These stand in a link in the place of an axis.
const (
	// none is for an operand that lacks the axis, and is needed whole.
	none = -1 - iota
	// summed and maximized are for a result that combines all indices of the axis.
	summed
	maximized
)

// An opKind is an entry of the table of ops.
type opKind struct {
	// title is what a user calls the op.
	title string
	// ruleFor is nil if the op has no rule. why says why, or else why its rule does not apply to all axes.
	ruleFor func(n *node) rule
	why     string
}

const (
	gradientOf = "the gradient of "

	onlyImages  = "the rows are not the first axis of its operand"
	isStatement = "it is a statement, and computes nothing"
)

// opKinds has the ops of Gorgonia v0.9.18 and of package blas, by the names of their types.
var opKinds = map[string]opKind{
	"constantScalar": {"a constant", sourceRule, ""},
	"constantTensor": {"a constant", sourceRule, ""},
	"randomOp":       {"a random node", sourceRule, ""},
	"sizeOp":         {"SizeOf", sourceRule, ""},

	"elemBinOp":     {"an elementwise operation", binaryRule, "its operands differ in their axes"},
	"elemUnaryOp":   {"an elementwise function", unaryRule, ""},
	"minBetween":    {"MinBetween", elementwiseRule(), "its operands differ in their axes"},
	"maxBetween":    {"MaxBetween", elementwiseRule(), "its operands differ in their axes"},
	"dtConvOp":      {"ConvType", elementwiseRule(), ""},
	"dropoutOp":     {"Dropout", elementwiseRule(0), ""},
	"dropoutDiffOp": {gradientOf + "Dropout", elementwiseRule(2), "its operands differ in their axes"},
	"Iop":           {"Iop", elementwiseRule(0), ""},

	"reshapeOp":         {"Reshape", elementwiseRule(0), "it spreads the rows over several axes"},
	"transposeOp":       {"Transpose", transposeRule, ""},
	"repeatOp":          {"a broadcast", repeatRule, "it repeats the rows"},
	"sumOp":             {"Sum", sumRule, "it adds up rows that are not floats"},
	"maxOp":             {"Max", maxRule, "it compares rows that are not floats"},
	"sliceOp":           {"Slice", sliceRule, "it takes only some of the rows"},
	"sliceIncrOp":       {gradientOf + "Slice", sliceGradientRule, "it has only some of the rows"},
	"concatOp":          {"Concat", concatRule, "it joins the rows with others"},
	"byIndicesOp":       {"ByIndices", byIndicesRule, "it chooses among the rows"},
	"byIndicesOpDiffOp": {gradientOf + "ByIndices", byIndicesGradientRule, "it chooses among the rows"},
	"atOp":              {"At", atRule, "its operand is not of floats"},
	"diagFlatOp":        {"DiagFlat", diagFlatRule, "both axes of its result are the rows"},

	"linAlgBinOp": {"a product", productRule, "its operands have unusual shapes"},
	"tensordotOp": {"Tensordot", tensordotRule, "its operands have unusual shapes"},

	"softmaxOp":           {"SoftMax", softMaxRule(), "it normalizes across the rows"},
	"softmaxDiffOp":       {gradientOf + "SoftMax", softMaxRule(2), "it normalizes across the rows"},
	"sparsemaxOp":         {"Sparsemax", sparsemaxRule, "it normalizes across the rows, or has an axis"},
	"sparsemaxDiffOp":     {gradientOf + "Sparsemax", sparsemaxGradientRule, "it normalizes across the rows"},
	"im2colOp":            {"Conv2d or Im2Col", imageRule, onlyImages},
	"col2imOp":            {gradientOf + "Conv2d or Im2Col", imageRule, onlyImages},
	"maxPoolOp":           {"MaxPool2D", imageRule, onlyImages},
	"maxPoolDiffOp":       {gradientOf + "MaxPool2D", imageRule, onlyImages},
	"avgPoolOp":           {"AveragePool2D", imageRule, onlyImages},
	"avgPoolDiffOp":       {gradientOf + "AveragePool2D", nil, "it is wrong, and a graph with it is refused"},
	"globalAveragePoolOp": {"GlobalAveragePool2D", imageRule, onlyImages},
	"upsampleOp":          {"Upsample2D", imageRule, onlyImages},
	"upsampleDiffOp":      {gradientOf + "Upsample2D", imageRule, onlyImages},
	"GroupNormOp":         {"GroupNorm", imageRule, onlyImages},
	"groupNormDiffOp":     {gradientOf + "GroupNorm", imageRule, onlyImages},
	"BatchNormOp":         {"BatchNorm", batchNormRule, "the rows are its channels"},
	"batchnormDiffOp":     {gradientOf + "BatchNorm", batchNormRule, "the rows are its channels"},
	"ctcLossOp":           {"CTCLoss", ctcRule, "its targets are one vector, or the rows are not its second axis"},
	"ctcLossDiffOp":       {gradientOf + "CTCLoss", ctcRule, "its targets are one vector, or the rows are not its second axis"},

	"convOp":    {"blas.Conv2d", convolutionRule, onlyImages},
	"poolOp":    {"blas.MaxPool2D", imageRule, onlyImages},
	"rectifyOp": {"blas.AddRectify", addRectifyRule, onlyImages},

	"yoloOp":   {"YOLOv3", nil, "Gorgonia computes it correctly only for a batch of one image"},
	"clampOp":  {"Clamp", nil, "Gorgonia neither builds nor computes it"},
	"readOp":   {"Read", nil, isStatement},
	"letOp":    {"Set", nil, isStatement},
	"devTrans": {"a copy between devices", nil, isStatement},
}

// ruleFacts is what the search for the rows needs to know of a node. A pass in one process needs none of it.
type ruleFacts struct {
	rule rule

	// isLive is set if a pass needs the node. readers are the live nodes that need its elements.
	isLive  bool
	readers []*node

	// partners has an op and its gradients if they share state, such as the statistics of a batch. They must have the same rows.
	partners []*node

	// These are set if the node depends on a variable with a gradient, and on a tensor without one.
	hasWeights, hasInputs bool

	// viewOf is the variable or the constant from which the node follows by slices and reshapes alone, if any.
	viewOf *node
	// isFree is set if a peer can compute all of the node in less time than it would take to gather it.
	isFree bool
}

// findRules fills in the ruleFacts.
func (g *graph) findRules() {
	if g.hasRules {
		return
	}
	g.hasRules = true

	g.findReaders()
	for _, n := range g.nodes {
		n.findSources()
		kind, isKnown := opKinds[n.kind]
		if kind.ruleFor != nil {
			n.rule = kind.ruleFor(n)
		}

		n.rule.why = kind.why
		if !isKnown {
			n.rule.why = "it is an op of the program, for which ringrun has no rule"
		}
		if n.gradientOfMax != nil {
			n.rule = maxGradientRule(n)
		}
		if !n.isFloat() {
			n.rule.linear = nil
		}
		n.isFree = n.costsLittle()
	}

	g.findPartners()
	g.keepIopsWhole()
}

func (g *graph) findReaders() {
	for _, n := range slices.Backward(g.nodes) {
		n.isLive = n.isLive || n.isShown() || n.hasEffect()
		if !n.isLive || n.kind == "sizeOp" {
			continue
		}

		for _, x := range n.operands {
			x.isLive = true
			if last := len(x.readers) - 1; last < 0 || x.readers[last] != n {
				x.readers = append(x.readers, n)
			}
		}
	}

	for _, n := range g.nodes {
		slices.Reverse(n.readers)
	}
}

func (n *node) findSources() {
	switch {
	case n.kind == "sizeOp":
	case len(n.operands) == 0:
		n.hasWeights = n.gradient != nil
		n.hasInputs = n.gradient == nil && n.size > 1
	default:
		n.hasWeights = slices.ContainsFunc(n.operands, func(x *node) bool { return x.hasWeights })
		n.hasInputs = slices.ContainsFunc(n.operands, func(x *node) bool { return x.hasInputs })
	}

	if n.isGiven() {
		n.viewOf = n
	} else if n.kind == "reshapeOp" || n.kind == "sliceOp" {
		n.viewOf = n.operands[0].viewOf
	}
}

// costsLittle holds for what prepares the inputs without a layer, and for a weight in another shape.
func (n *node) costsLittle() bool {
	if len(n.operands) == 0 || n.kind == "sizeOp" {
		return true
	}

	movesElements := slices.Contains([]string{"reshapeOp", "sliceOp", "transposeOp", "repeatOp"}, n.kind)
	isSimple := n.rule.keepsOrder || slices.Contains([]string{"sumOp", "maxOp", "concatOp", "byIndicesOp"}, n.kind)
	isCostly := func(x *node) bool { return !x.isFree }
	return (movesElements || (isSimple && !n.hasWeights)) && !slices.ContainsFunc(n.operands, isCostly)
}

// statefulOps has the ops that leave something for their gradients, and the kinds of those.
var statefulOps = map[string]string{
	"BatchNormOp": "batchnormDiffOp",
	"GroupNormOp": "groupNormDiffOp",
	"ctcLossOp":   "ctcLossDiffOp",
	"maxPoolOp":   "maxPoolDiffOp",
	"avgPoolOp":   "avgPoolDiffOp",
}

// hasEffect reports whether an op must run although nothing needs its result.
func (n *node) hasEffect() bool { return n.isOfProgram() || statefulOps[n.kind] != "" }

// isOfProgram reports whether the op is neither Gorgonia's nor ours.
func (n *node) isOfProgram() bool { return strings.Contains(n.kind, ".") }

func (g *graph) findPartners() {
	users := make(map[uintptr][]*node)
	for _, n := range g.nodes {
		if state := n.state(); state != 0 && n.isLive {
			users[state] = append(users[state], n)
		}
	}

	for _, partners := range users {
		isShared := slices.ContainsFunc(partners[1:], func(n *node) bool { return n.kind != statefulOps[partners[0].kind] })
		for _, n := range partners {
			n.partners = partners
			if isShared {
				n.rule = rule{why: "the program applies one such op to several nodes"}
			}
		}
	}
}

// state returns the address of what an op shares with its gradient, or 0.
func (n *node) state() uintptr {
	switch n.kind {
	case "BatchNormOp", "GroupNormOp", "ctcLossOp":
		return n.fields().UnsafeAddr()
	case "batchnormDiffOp", "groupNormDiffOp", "ctcLossDiffOp":
		return n.fields().Field(0).Pointer()
	case "maxPoolOp", "maxPoolDiffOp", "avgPoolOp", "avgPoolDiffOp":
		return n.field("mask").Elem().Pointer()
	}
	return 0
}

// keepIopsWhole is for an op of the program that writes a second result into an Iop. A copy in another layout would miss that.
func (g *graph) keepIopsWhole() {
	for _, n := range g.nodes {
		if n.kind != "Iop" || !slices.ContainsFunc(n.readers, (*node).isOfProgram) {
			continue
		}

		for _, x := range append([]*node{n}, n.readers...) {
			if !x.isOfProgram() {
				x.rule, x.isFree = rule{why: "an op of the program may write to an Iop"}, false
			}
		}
	}
}

// title returns what a user calls the node's op.
func (n *node) title() string {
	if n.isOfProgram() {
		return n.kind
	}
	if n.gradientOfMax != nil {
		return gradientOf + "Max"
	}
	return opKinds[n.kind].title
}

// isLinearIn reports whether an op can take a term of x.
func (n *node) isLinearIn(x *node) bool {
	if n.rule.isAdditive {
		return n.rule.linear != nil
	}

	first := slices.Index(n.operands, x)
	return slices.Contains(n.rule.linear, first) && !slices.Contains(n.operands[first+1:], x)
}

// sourceRule is for ops that need no elements. A peer can yield any rows of them; see schedule.get.
func sourceRule(*node) rule { return rule{} }

// elementwiseRule returns the rule of an op that keeps the order of the elements, and is linear in some operands.
func elementwiseRule(linear ...int) func(*node) rule {
	return func(n *node) rule {
		misfits := func(x *node) bool { return x.size != n.size && x.size != 1 }
		if slices.ContainsFunc(n.operands, misfits) {
			return rule{}
		}
		return rule{keepsOrder: true, linear: linear}
	}
}

func unaryRule(n *node) rule {
	if n.op.String() == "neg" {
		return elementwiseRule(0)(n)
	}
	return elementwiseRule()(n)
}

func binaryRule(n *node) rule {
	switch n.operator() {
	case plusOperator, minusOperator:
		r := elementwiseRule(0, 1)(n)
		r.isAdditive = true
		return r
	case timesOperator:
		return elementwiseRule(0, 1)(n)
	case divideOperator:
		return elementwiseRule(0)(n)
	}
	return elementwiseRule()(n)
}

// link adds a link if its axes exist and are equally long. Some of Gorgonia's gradients have other shapes than they should.
func (r *rule) link(n *node, result int, operands ...int) {
	var lengths []int
	for port := resultPort; port < len(operands); port++ {
		switch axis, shape := (link{result, operands}).axisAt(port), n.port(port).shape; {
		case axis >= len(shape):
			return
		case axis >= 0:
			lengths = append(lengths, shape[axis])
		}
	}

	combines := result == summed || result == maximized
	if len(slices.Compact(lengths)) == 1 && (n.isFloat() || !combines) {
		r.links = append(r.links, link{result, operands})
	}
}

// linkAll adds a link for an axis that the result and all operands have.
func (r *rule) linkAll(n *node, axis int) {
	r.link(n, axis, slices.Repeat([]int{axis}, len(n.operands))...)
}

// resultPort stands for the result of an op where other numbers stand for its operands.
const resultPort = -1

func (n *node) port(port int) *node {
	if port == resultPort {
		return n
	}
	return n.operands[port]
}

func (l link) axisAt(port int) int {
	if port == resultPort {
		return l.result
	}
	return l.operands[port]
}
