package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestNEONTileKeepsThePipelinesBusy has llvm-mca estimate the cycles of the inner loops of the largest tile. That is a model
// of a processor's pipelines, in which every load hits the first cache. It is no measurement.
func TestNEONTileKeepsThePipelinesBusy(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	if _, err := exec.LookPath("llvm-mca-19"); err != nil {
		t.Skip("needs llvm-mca-19")
	}

	program := filepath.Join(t.TempDir(), "blas")
	run(t, "", "env", "CGO_ENABLED=0", "GOOS=linux", "GOARCH=arm64", "go", "test", "-c", "-o", program, root+"/gorgonia_bridge/internal/kernels")

	processors := []struct {
		name string
		peak float64 // multiply-adds of vectors in a cycle
	}{{"neoverse-n1", 2}, {"neoverse-v2", 4}}

	for _, bits := range []int{32, 64} {
		symbol := fmt.Sprintf("github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels.tile%dx%dF%d.abi0", neonRows, neonVectors, bits)
		loops := loopsOverTerms(run(t, "", "llvm-objdump-19", "--no-show-raw-insn", "--disassemble-symbols="+symbol, program))
		if len(loops) != 2 {
			t.Fatalf("%s has %d loops over the terms, want one for whole vectors and one for a partial vector", symbol, len(loops))
		}

		for i, kind := range []string{"whole vectors", "a partial vector"} {
			for _, processor := range processors {
				share := neonRows * neonVectors / processor.peak / cycles(t, loops[i], processor.name)
				t.Logf("float%d, %s, %s: %.3f of the peak rate", bits, kind, processor.name, share)
				if share < 0.85 {
					t.Errorf("want at least 0.85 for this loop:\n%s", loops[i])
				}
			}
		}
	}
}

var (
	listedInstruction = regexp.MustCompile(`(?m)^ *([0-9a-f]+):\s+([^<\n]+)`)
	branchOfALoop     = regexp.MustCompile(`^b\.ne\s+0x([0-9a-f]+)`)
)

// loopsOverTerms returns the loops of a disassembly that have exactly one multiply-add for each vector of the tile.
func loopsOverTerms(listing string) (loops []string) {
	var instructions []string
	indexOf := map[string]int{}
	for _, line := range listedInstruction.FindAllStringSubmatch(listing, -1) {
		address, instruction := line[1], line[2]
		if target := branchOfALoop.FindStringSubmatch(instruction); target != nil {
			first, goesBack := indexOf[target[1]]
			body := strings.Join(instructions[first:], "\n")
			if goesBack && strings.Count(body, "fmla") == neonRows*neonVectors {
				loops = append(loops, "loop:\n"+body+"\nb.ne loop\n")
			}
		}

		indexOf[address] = len(instructions)
		instructions = append(instructions, instruction)
	}
	return loops
}

// cycles returns those of one iteration, in a loop over as many terms as a block of a product has.
func cycles(t *testing.T, loop, processor string) float64 {
	t.Helper()
	const iterations = 256
	report := run(t, loop, "llvm-mca-19", "-mtriple=aarch64", "-mcpu="+processor, fmt.Sprint("-iterations=", iterations))

	match := regexp.MustCompile(`Total Cycles:\s+(\d+)`).FindStringSubmatch(report)
	if match == nil {
		t.Fatalf("llvm-mca reports no cycles:\n%s", report)
	}
	total, err := strconv.ParseFloat(match[1], 64)
	if err != nil {
		t.Fatal(err)
	}
	return total / iterations
}

func run(t *testing.T, input, program string, args ...string) string {
	t.Helper()
	cmd := exec.Command(program, args...)
	cmd.Stdin = strings.NewReader(input)
	output, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, output)
	}
	return string(output)
}
