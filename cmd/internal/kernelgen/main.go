// Command kernelgen writes the assembly of the packages kernels and solver for amd64 and arm64, and that of package simd for
// arm64. Each loop is described once, and emitted for float32 and for float64:
//
//	go generate ./cmd/internal/kernelgen
//
// A loop that works element by element is a formula (value.go), from which plan.go makes code for either instruction
// set. The other loops depend on the number and the width of the registers, and are written for each.
//
//	                            for both                 AVX2 and AVX-512       NEON
//	instructions                source.go                x86.go                 neon.go, neon_encoding.go
//	formulas to loops           value.go, plan.go        x86_loop.go, …         neon_loop.go
//	kernels: elementwise        elements.go, functions.go
//	kernels: maxima of rows                              maxima.go              maxima.go
//	kernels: products, pooling                           x86_tile.go, …         neon_tile.go, …
//	solver                      solvers.go               x86_norms.go           neon_norms.go
//	simd                                                 (in simd/gen)          neon_sums.go, neon_codecs.go
package main

import (
	"log"
	"os"
	"path"
	"path/filepath"
)

//go:generate go run .

// root leads from the folder of this program to that of the module.
const root = "../../.."

func main() {
	log.SetFlags(0)
	for name, text := range generate() {
		if err := os.WriteFile(filepath.Join(root, name), text, 0o644); err != nil {
			log.Fatal(err)
		}
	}
}

// A target emits the kernels for one architecture. Its methods return the Go expression for what they have emitted.
type target interface {
	// file returns the source to which the target writes.
	file() *source

	// loop emits the instructions of a function that source.begin has started.
	loop(l loop)
	// wide returns a target whose loops have wider registers, or nil. loopSuffix ends their names.
	wide() target
	loopSuffix() string

	// For package kernels.
	tilings() []string
	copyStrip(suffix string, width int) string
	transpose(rows int) string
	dot() string
	fourDots() string
	rowMaxima() string
	streaming() string
	poolBand() string
	poolBandDiff() string

	// For package solver.
	laneSquares() string
	peaks() string
}

// generate returns the generated files by their paths in the module.
func generate() map[string][]byte {
	files := map[string][]byte{}
	add := func(stem string, s *source, emit func()) {
		for _, s.precision = range []precision{single, double} {
			emit()
		}
		stem += "_" + s.goarch
		files[stem+".s"] = s.assembly()
		files[stem+".go"] = s.declarations(path.Base(path.Dir(stem)))
	}

	for _, newTarget := range []func() target{
		func() target { return newX86() },
		func() target { return newNEON() },
	} {
		kernels, solver := newTarget(), newTarget()
		add("gorgonia_bridge/internal/kernels/loops", kernels.file(), func() { emitBLAS(kernels) })
		add("gorgonia_bridge/solver/loops", solver.file(), func() { emitSolver(solver) })
	}

	simd := newNEON()
	add("allreduce/internal/simd/kernels", simd.file(), func() {
		simd.arithmetic()
		if simd.precision == single {
			simd.codecs()
		}
	})
	return files
}

// leftWidth is the constant of the same name in package kernels.
const leftWidth = 8

// emitBLAS emits the type assembly of package kernels.
func emitBLAS(t target) {
	s := t.file()
	fields := []string{
		"tilings: " + s.literal("map[string]tiling", t.tilings()),
		"copyLeft: " + t.copyStrip("Left", leftWidth),
		"transpose8: " + t.transpose(8),
		"transpose2: " + t.transpose(2),
		"dotBlocks: " + t.dot(),
		"fourDots: " + t.fourDots(),
	}

	others := otherElementLoops(t)
	fields = append(fields, "elementLoops: "+elementLoops(t, others))
	if wide := t.wide(); wide != nil {
		fields = append(fields, "wideLoops: "+elementLoops(wide, others))
	}
	s.variable("assembly", fields)
}
