package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// BenchmarkFloat64 compares the plain program with one and two peers, which divide its batch and so make the same
// number of updates. Every process has one thread. It times whole commands, in turns, and reports medians.
func BenchmarkFloat64(b *testing.B) {
	program, launcher := build(b)
	for _, work := range []struct{ model, rows, epochs string }{{"mlp", "5000", "8"}, {"vae", "5000", "4"}, {"convnet", "2000", "1"}} {
		b.Run("model="+work.model, func(b *testing.B) {
			options := []string{"-model", work.model, "-rows", work.rows, "-epochs", work.epochs}
			results := map[string][]float64{}
			for b.Loop() {
				plain := seconds(b, []string{program, "-plain"}, options)
				results["s-plain"] = append(results["s-plain"], plain)

				for peers := 1; peers <= 2; peers++ {
					command := []string{launcher, "-n", fmt.Sprint(peers), program}
					unit := fmt.Sprintf("x-%d-peers", peers)
					results[unit] = append(results[unit], plain/seconds(b, command, options))
				}
			}

			reportMedians(b, results)
		})
	}
}

func build(b *testing.B) (program, launcher string) { return buildIn(b, "../../..") }

// buildIn builds the commands of the project in a folder.
func buildIn(b *testing.B, root string) (program, launcher string) {
	b.Helper()
	dir := b.TempDir()
	cmd := exec.CommandContext(b.Context(), "go", "build", "-o", dir, "./bench/internal/wrapped", "./cmd/ringrun")
	cmd.Dir = root
	if output, err := cmd.CombinedOutput(); err != nil {
		b.Fatalf("%v: %v\n%s", cmd, err, output)
	}
	return filepath.Join(dir, "wrapped"), filepath.Join(dir, "ringrun")
}

// reportMedians reports the median of each unit. Where the turns differ, it adds their extremes as min-UNIT and max-UNIT.
func reportMedians(b *testing.B, results map[string][]float64) {
	b.ReportMetric(0, "ns/op")
	for unit, all := range results {
		b.ReportMetric(median(all), unit)
		if low, high := slices.Min(all), slices.Max(all); low < high {
			b.ReportMetric(low, "min-"+unit)
			b.ReportMetric(high, "max-"+unit)
		}
	}
}

func median(all []float64) float64 { return slices.Sorted(slices.Values(all))[len(all)/2] }

func seconds(b *testing.B, command, options []string) float64 {
	b.Helper()
	began := time.Now()
	run(b, slices.Concat(command, options))
	return time.Since(began).Seconds()
}

// run returns the output of a command whose processes have one thread each.
func run(b *testing.B, command []string) string {
	b.Helper()
	output, _ := runAndMeasure(b, command)
	return output
}

func runAndMeasure(b *testing.B, command []string) (string, *os.ProcessState) {
	b.Helper()
	cmd := exec.CommandContext(b.Context(), command[0], command[1:]...)
	cmd.Dir = b.TempDir()
	cmd.Env = append(cmd.Environ(), "GOMAXPROCS=1")

	output, err := cmd.CombinedOutput()
	if err != nil {
		b.Fatalf("%v: %v\n%s", cmd, err, output)
	}
	return string(output), cmd.ProcessState
}
