package main

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// BenchmarkLocalSteps trains on real digits with two peers and a slow link, with and without local steps. It runs the
// ways in turns, and reports medians. Pass the folder of MNIST after -args -mnist.
func BenchmarkLocalSteps(b *testing.B) {
	if *mnist == "" {
		b.Skip("needs -mnist")
	}
	program, launcher := build(b)
	training := []string{program, "-mnist", *mnist, "-model", "shallow", "-float32", "-rows", "8000", "-epochs", "10", "-read-scores=false"}

	results := map[string][]float64{}
	for b.Loop() {
		var exact float64
		for _, way := range []struct{ name, options, arguments string }{
			{"exact", "", ""},
			{"local", "-local 20", ""},
			{"local-kill", "-local 20 -min-n 2", "-die-in 4"},
			{"local-int8", "-local 20 -codec int8", ""},
		} {
			options := strings.Fields("-n 2 -link rate=20mbit,rtt=80ms " + way.options)
			output := run(b, slices.Concat([]string{launcher}, options, training, strings.Fields(way.arguments)))
			if way.arguments != "" && !strings.Contains(output, "was lost") {
				b.Fatalf("no peer was lost:\n%s", output)
			}

			rate, accuracy := figure(b, output, "samples/s"), figure(b, output, "accuracy")
			b.Logf("%s: %.0f samples/s, accuracy %.2f %%", way.name, rate, accuracy)
			exact = cmp.Or(exact, rate)
			results["x-"+way.name] = append(results["x-"+way.name], rate/exact)
			results["%-"+way.name] = append(results["%-"+way.name], accuracy)
		}
	}
	reportMedians(b, results)
}

// figure returns the first number that the program has printed under a name.
func figure(b *testing.B, output, name string) float64 {
	b.Helper()
	match := regexp.MustCompile(name + `: (\S+)`).FindStringSubmatch(output)
	if match == nil {
		b.Fatalf("the output has no %s:\n%s", name, output)
	}

	value, err := strconv.ParseFloat(match[1], 64)
	if err != nil {
		b.Fatal(err)
	}
	return value
}
