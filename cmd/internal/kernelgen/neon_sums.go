package main

import "fmt"

// arithmetic emits the type loops of package simd, and the sums of squares. Each function takes a multiple of
// iterationBytes.
func (s neon) arithmetic() {
	dst, src := element("dst"), element("src")
	field := func(name string, result *value, parameters ...string) string {
		function := s.begin(name, append(parameters, "n int")...)
		l := loop{stores: []*value{store("dst", result)}, length: "n"}
		if _, ok := s.arguments["by"]; ok {
			l.scalars = "by"
		}
		s.loop(l)
		return name + ": " + function
	}

	s.variable("loops", []string{
		fmt.Sprint("lanes: ", iterationBytes/s.size),
		field("add", add(src, dst), "dst *T", "src *T"),
		field("mul", mul(src, dst), "dst *T", "src *T"),

		// On arm64 these instructions treat NaN and zeros as Go's min and max do.
		field("min", apply(opMin, src, dst), "dst *T", "src *T"),
		field("max", apply(opMax, src, dst), "dst *T", "src *T"),

		field("scale", mul(dst, scalar(0)), "dst *T", "by T"),
		field("addScale", mul(add(src, dst), scalar(0)), "dst *T", "src *T", "by T"),
		"sum: " + s.sum(false),
		"sumScale: " + s.sum(true),
	})
	s.laneSquares()
}

// sum emits the function that adds all srcs in order, multiplies by a factor if isScaled, and stores the result in
// every dst. R0 counts the remaining elements, and R1 the bytes that are done.
func (s neon) sum(isScaled bool) string {
	const term, factor = 8, 16 // vector registers
	var name string
	if isScaled {
		name = s.begin("sumScale", "dsts *[]T", "ndsts int", "srcs *[]T", "nsrcs int", "by T", "n int")
		s.broadcast(s.arg("by"), factor)
	} else {
		name = s.begin("sum", "dsts *[]T", "ndsts int", "srcs *[]T", "nsrcs int", "n int")
	}
	s.load("n", "R0")
	s.op("MOVD ZR, R1")

	// nextSlice points R4 into the slice whose header is at R2, and moves R2 to the next header.
	nextSlice := func() {
		s.op("MOVD.P %d(R2), R4", s.sizeOf("[]T"))
		s.op("ADD R1, R4")
	}

	for _, vectors := range []int{8, iterationBytes / 16} {
		label := fmt.Sprint("by", vectors)
		s.whileAtLeast(label, "R0", vectors*s.lanes(), func() {
			s.load("srcs", "R2")
			s.load("nsrcs", "R3")
			nextSlice()
			s.loadVectors("R4", 0, vectors)
			s.op("SUB $1, R3")
			s.whileAtLeast(label+"Add", "R3", 1, func() {
				nextSlice()
				s.loadVectors("R4", term, vectors)
				for v := range vectors {
					s.compute("VFADD", v, v, term+v)
				}
			})

			for v := 0; isScaled && v < vectors; v++ {
				s.compute("VFMUL", v, v, factor)
			}

			s.load("dsts", "R2")
			s.load("ndsts", "R3")
			s.countDown(label+"Store", "R3", 1, func() {
				nextSlice()
				s.storeVectors("R4", 0, vectors)
			})
			s.op("ADD $%d, R1", 16*vectors)
		})
	}
	s.op("RET")
	return name
}
