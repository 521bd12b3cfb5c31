// Program runs the loop of a seed, for the tests of package docs/releases, which also build it in the released commits.
//
//	program -seed 7                 trains, and prints its result
//	program -seed 7 -judge FILE     says whether the results in that output are those of the plain program
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"iter"
	"log"
	"os"
	"strings"

	G "gorgonia.org/gorgonia"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/generated/loops"
)

var (
	seed    = flag.Uint64("seed", 1, "selects the habits")
	batches = flag.Int("batches", 0, "divide a step into so many batches, without BatchSize and Epochs")
	totals  = flag.Bool("totals", true, "use Total and Once")
	output  = flag.String("judge", "", "the `FILE` with the output of a run")
)

const marker = "result of the loop: "

func main() {
	flag.Parse()
	habits := loops.FewHabitsOf(*seed)
	if *batches > 0 {
		habits["rows"] = "12"
		habits["epochs"] = "counted"
	}
	if !*totals {
		habits["totals"] = "none"
		habits["evaluation"] = strings.Replace(habits["evaluation"], "of a copy, in the body", "divided", 1)
	}
	if *output != "" {
		judge(habits)
		return
	}

	r := bridge.MustJoin()
	result := loops.Process{Habits: habits, Ring: ring{r}, HasLauncher: true}.Run()
	check(r.Close())

	// A line of the launcher has a limit.
	for name, numbers := range result {
		line, err := json.Marshal(loops.Result{name: numbers[:min(len(numbers), compared)]})
		check(err)
		fmt.Println(marker + string(line))
	}
}

// compared is how many numbers of each kind are compared.
const compared = 200

// judge asks only for the weights, since a resumed run lacks the lines of earlier epochs.
func judge(habits loops.Habits) {
	*batches = 0
	var wanted loops.Ring = loops.Plain(ring{bridge.MustJoin()})
	if habits["dropout"] != "none" { // Gorgonia seeds it from the clock
		wanted = ring{bridge.MustJoin()}
	}
	plain := loops.Process{Habits: habits, Ring: wanted}.Run()

	text, err := os.ReadFile(*output)
	check(err)
	want := loops.Result{"weights": plain["weights"]}
	var results []loops.Result
	for line := range strings.Lines(string(text)) {
		if _, encoded, found := strings.Cut(line, marker); found {
			var result loops.Result
			check(json.Unmarshal([]byte(encoded), &result))
			results = append(results, result)
			for name := range result {
				want[name] = plain[name][:min(len(plain[name]), compared)]
			}
		}
	}

	if difference := want.Difference(habits.Tolerance(), results...); difference != "" {
		fmt.Printf("wrong: %s, with %v\n", difference, habits)
		return
	}
	fmt.Println("right")
}

// A ring compiles with an older Ring. The options keep the program from calling the methods that it lacks.
type ring struct{ *bridge.Ring }

type epochMethods interface {
	BatchSize(n int) int
	Epochs(n int) iter.Seq[int]
}

type totalMethods interface {
	Total(name string, number any)
	Once(f func())
}

func (r ring) Solver(s G.Solver) G.Solver    { return r.Ring.Solver(s) }
func (r ring) Epochs(n int) iter.Seq[int]    { return any(r.Ring).(epochMethods).Epochs(n) }
func (r ring) Total(name string, number any) { any(r.Ring).(totalMethods).Total(name, number) }
func (r ring) Once(f func())                 { any(r.Ring).(totalMethods).Once(f) }

func (r ring) BatchSize(n int) int {
	if *batches > 0 {
		return n / *batches
	}
	return any(r.Ring).(epochMethods).BatchSize(n)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
