package main

import (
	"slices"
	"strings"
)

// The update rules of package solver. Each has the operations of the Go function of the same name, in the same order
// and none of them fused, so the results have the same bits.

// The fields of coef and nativeCoef, in their order in memory.
var (
	coefFields = strings.Fields(`scale clip l2 rate keep beta1 new1 beta2 new2 eps
		least.value least.square least.root`)
	nativeCoefFields = strings.Fields(`l1 l2 share clip rate beta1 new1 beta2 new2 fix1 fix2 eps
		least.value least.square least.root`)
)

// updateAhead is one block of a shared update (host.BlockBytes). That update copies each block before it changes it, and
// without a prefetch the copy would wait for memory while nothing is computed.
const updateAhead = 32768

// emitSolver emits the type assembly of package solver.
func emitSolver(t target) {
	s := t.file()
	lanes, peaks := t.laneSquares(), t.peaks()
	fieldsFor := func(t target) []string {
		native := s.literal("[2]nativeKernels", []string{nativeRules(t, false), nativeRules(t, true)})
		return []string{"own: " + ownRules(t, lanes), "native: " + native, "peaks: " + peaks}
	}

	fields := fieldsFor(t)
	if wide := t.wide(); wide != nil {
		fields = append(fields, "wide: &"+s.literal("assembly", fieldsFor(wide)))
	}
	s.variable("assembly", fields)
}

// ownRules emits those of kernel.go.
func ownRules(t target, lanes string) string {
	r := rules{t, t.file().precision, coefFields, "coef[T]"}
	c := r.coefficient
	w, m, v := element("w"), element("m"), element("v")

	x := add(r.clamp(mul(element("grad"), c("scale"))), mul(c("l2"), w))
	velocity := r.flushTiny(add(mul(c("beta1"), v), x), "least.value")
	lookAhead := add(x, mul(c("beta1"), velocity))

	mean := r.flushTiny(add(mul(c("beta1"), m), mul(c("new1"), x)), "least.value")
	y := r.flushTiny(x, "least.root")
	square := r.flushTinySquare(add(mul(c("beta2"), v), mul(mul(c("new2"), y), y)))
	rmspropStep := div(mul(c("rate"), x), sqrt(add(square, c("eps"))))
	adamStep := div(mul(c("rate"), mean), add(sqrt(square), c("eps")))

	kept := mul(c("keep"), w)
	move := func(step *value) *value { return store("w", sub(kept, step)) }
	return t.file().literal("kernels", []string{
		"sgd: " + r.emit("sgd", "w grad", move(mul(c("rate"), x))),
		"momentum: " + r.emit("momentum", "w grad v", store("v", velocity), move(mul(c("rate"), velocity))),
		"nesterov: " + r.emit("nesterov", "w grad v", store("v", velocity), move(mul(c("rate"), lookAhead))),
		"rmsprop: " + r.emit("rmsprop", "w grad v", store("v", square), move(rmspropStep)),
		"adam: " + r.emit("adam", "w grad m v", store("v", square), store("m", mean), move(adamStep)),
		"lamb: " + r.emit("lamb", "u w grad m v", store("v", square), store("m", mean), store("u", add(adamStep, kept))),
		"lanes: " + lanes,
	})
}

// nativeRules emits those of native.go, for one state of nativeCoef.regular.
func nativeRules(t target, isRegular bool) string {
	r := rules{t, t.file().precision, nativeCoefFields, "*nativeCoef[T]"}
	c := r.coefficient
	w, g, m, v := element("w"), element("grad"), element("m"), element("v")

	regularised := func(by *value) *value {
		if !isRegular {
			return g
		}
		x := add(add(g, mul(c("l1"), r.sign(by))), mul(c("l2"), by))
		return r.clamp(mul(x, c("share")))
	}
	meanSquare := func(x *value) *value {
		y := r.flushTiny(x, "least.root")
		return r.flushTinySquare(add(mul(v, c("beta2")), mul(mul(y, y), c("new2"))))
	}

	x := regularised(w)
	velocity := r.flushTiny(add(mul(regularised(v), c("rate")), mul(v, c("beta1"))), "least.value")
	mean := r.flushTiny(add(mul(m, c("beta1")), mul(x, c("new1"))), "least.value")
	adamStep := div(mul(mul(mean, c("fix1")), c("rate")), add(sqrt(mul(meanSquare(x), c("fix2"))), c("eps")))

	overRoot := r.inverse(sqrt(add(meanSquare(g), c("eps"))))
	rmspropStep := mul(overRoot, mul(g, c("rate")))
	prefix := "native"
	if isRegular {
		rmspropStep = sub(mul(overRoot, mul(r.clamp(g), c("rate"))), mul(w, c("l2")))
		prefix = "regularised"
	}

	move := func(step *value) *value { return store("w", add(w, step)) }
	return braces([]string{
		"sgd: " + r.emit(prefix+"SGD", "w grad", move(mul(x, c("rate")))),
		"momentum: " + r.emit(prefix+"Momentum", "w grad v", store("v", velocity), move(velocity)),
		"rmsprop: " + r.emit(prefix+"RMSProp", "w grad v", store("v", meanSquare(g)), move(rmspropStep)),
		"adam: " + r.emit(prefix+"Adam", "w grad m v", store("v", meanSquare(x)), store("m", mean), move(adamStep)),
	})
}

// rules emits update rules whose last argument, c, has their coefficients.
type rules struct {
	target target
	precision
	fields []string
	kind   string // of c
}

// emit emits a function whose other arguments are the arrays.
func (r rules) emit(name, arrays string, stores ...*value) string {
	var parameters []string
	for _, array := range strings.Fields(arrays) {
		parameters = append(parameters, array+" []T")
	}

	l := loop{stores: stores, length: "w_len", scalars: "c"}
	if stores[len(stores)-1].array == "w" {
		l.ahead = updateAhead
	}

	name = r.target.file().begin(name+r.target.loopSuffix(), append(parameters, "c "+r.kind)...)
	r.target.loop(l)
	return name
}

func (r rules) coefficient(field string) *value {
	i := slices.Index(r.fields, field)
	if i < 0 {
		panic(r.kind + " has no field " + field)
	}
	return scalar(i)
}

func (r rules) clamp(x *value) *value {
	clip := r.coefficient("clip")
	return limitBelow(limitAbove(x, clip), r.neg(clip))
}

func (r rules) flushTiny(x *value, limit string) *value {
	return zeroWhere(less(r.abs(x), r.coefficient(limit)), x)
}

func (r rules) flushTinySquare(x *value) *value {
	return zeroWhere(less(x, r.coefficient("least.square")), x)
}

// sign is ±1, or x itself if that is 0 or NaN.
func (r rules) sign(x *value) *value {
	return choose(greater(r.abs(x), r.number(0)), r.withSignOf(x, r.number(1)), x)
}
